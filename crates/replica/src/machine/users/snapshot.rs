//! The users in a snapshot: the number of changes (8 bytes, little-endian); then for each user the number of
//! its last change (8), the length of its name (1), the name, the number of its rules (4), and for each its
//! length (4) and its text.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DEFAULT_USER, User, Users};
use crate::bytes_read::{Malformed, Reader};

/// The most bytes of the names and rules of all users. All servers must have the same limit, so it never
/// changes.
pub(crate) const USERS_BYTES_MAX: usize = 4 << 20;

impl Users {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.changes);
        for (name, user) in self.iter() {
            let rules = user.rules();
            out.put_u64_le(user.changed);
            out.put_u8(name.len() as u8);
            out.put_slice(name);
            out.put_u32_le(rules.len() as u32);
            for rule in rules {
                out.put_u32_le(rule.len() as u32);
                out.put_slice(&rule);
            }
        }
        out.freeze()
    }

    pub(crate) fn parse(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes.clone());
        let mut users =
            Self { by_name: std::collections::BTreeMap::new(), changes: reader.u64()?, digest: 0, bytes: 0 };
        while !reader.is_at_end() {
            let mut user = User { changed: reader.u64()?, ..User::new() };
            let length = reader.u8()?.into();
            let name = reader.take(length)?;
            for _ in 0..reader.u32()? {
                user.apply(&reader.bytes()?).map_err(|_| Malformed("a user with an unknown rule"))?;
            }
            if user.changed > users.changes || users.get(&name).is_some() {
                return Err(Malformed("a user that cannot exist"));
            }
            users.put(name[..].into(), user);
        }
        match users.get(DEFAULT_USER) {
            Some(_) => Ok(users),
            None => Err(Malformed("there is no default user")),
        }
    }
}
