//! A proof that a password has logged in as a user before, on any server of the group.
//!
//! After a failover, a proxy logs its clients in again, from the address that it shares with every guesser
//! among its clients. With a proof, such a login does not wait behind the guesses. A proof grants nothing
//! else: the password is still checked, and wrong passwords with a proof have their own limit.

use ring::hmac;

/// An HMAC-SHA256 of the password's SHA-256 and the user. Its key is the secret seed of the group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoginProof(pub(crate) [u8; 32]);

impl LoginProof {
    pub(crate) fn new(seed: u64, user: &[u8], secret: &[u8; 32]) -> Self {
        let tag = hmac::sign(&key(seed), &[secret, user].concat());
        Self(tag.as_ref().try_into().expect("an HMAC-SHA256 has 32 bytes"))
    }

    pub(crate) fn is_for(&self, seed: u64, user: &[u8], secret: &[u8; 32]) -> bool {
        hmac::verify(&key(seed), &[secret, user].concat(), &self.0).is_ok()
    }
}

fn key(seed: u64) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &seed.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_group_one_user_and_one_password() {
        let proof = LoginProof::new(1, b"app", &[1; 32]);
        assert!(proof.is_for(1, b"app", &[1; 32]));
        assert!(!proof.is_for(2, b"app", &[1; 32]));
        assert!(!proof.is_for(1, b"admin", &[1; 32]));
        assert!(!proof.is_for(1, b"app", &[2; 32]));
    }
}
