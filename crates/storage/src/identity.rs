//! The owner of a data directory: the server, its cluster, and its *boots*: the starts of a process on the
//! directory.
//!
//! The content of the file (`small_file.rs`), in numbers of 8 bytes:
//!
//! | numbers | field |
//! |---|---|
//! | 1 | node id |
//! | 1 | incarnation |
//! | 1 | boot number |
//! | 1 + 2 each | number of founding members, at most 64; for each, ascending: node id, incarnation |
//! | 1 + 1 each | number of nonces, at most 32; the nonces of the latest boots, newest first |
//! | 0 or 5 | if restored from a backup: its [`Origin`] |

use std::fmt;
use std::num::NonZeroU128;

use quorate_raft::NodeId;

use crate::disk::{Disk, DiskError};
use crate::fields::Fields;
use crate::known_boots::Boot;
use crate::origin::Origin;
use crate::small_file::{FileError, SmallFile};

/// The file with the identity.
pub const IDENTITY_FILE: &str = "identity";
pub(crate) const FILE: SmallFile = SmallFile { name: IDENTITY_FILE, kind: b"QRTIDENT" };
/// The maximum number of founding members that the file can store. A real cluster has at most 7.
pub const MEMBERS_MAX: usize = 64;
/// The most nonces that are stored. A nonce is the random number that identifies a boot.
pub const NONCES_MAX: usize = 32;

/// A random number that is drawn when a data directory is created. A server that returns with its node id and
/// another incarnation has forgotten its votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// Sixteen hexadecimal digits.
impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Identifies a cluster: the hash of its founding members. Never 0, because `Option::None` means "no
/// cluster".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(NonZeroU128);

impl ClusterId {
    /// `None` for 0.
    pub fn new(id: u128) -> Option<Self> {
        NonZeroU128::new(id).map(Self)
    }

    /// Reads the text that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        Self::new(u128::from_str_radix(text, 16).ok()?)
    }

    /// The number, which is never 0.
    pub fn get(self) -> u128 {
        self.0.get()
    }

    /// The id of the cluster with these founding members. Their order does not matter.
    ///
    /// This is the 128-bit FNV-1a hash of the text `quorate cluster 1` and, in ascending order, each node id
    /// and incarnation as 8 little-endian bytes; 0 becomes 1. It does not resist attackers, who could claim
    /// any id anyway. It only distinguishes clusters, and the incarnations are random.
    pub fn of(members: &[Founder]) -> Self {
        const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = (1 << 88) + 0x13b;
        let mut sorted = members.to_vec();
        sorted.sort_unstable();
        let mut hash = OFFSET_BASIS;
        let mut absorb = |bytes: &[u8]| {
            for byte in bytes {
                hash = (hash ^ u128::from(*byte)).wrapping_mul(PRIME);
            }
        };
        absorb(b"quorate cluster 1");
        for member in &sorted {
            absorb(&member.id.get().to_le_bytes());
            absorb(&member.incarnation.0.to_le_bytes());
        }
        Self(NonZeroU128::new(hash).unwrap_or(NonZeroU128::MIN))
    }
}

/// Thirty-two hexadecimal digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A founding member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Founder {
    /// The server.
    pub id: NodeId,
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
}

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The server.
    pub node: NodeId,
    /// Drawn when the directory was created.
    pub incarnation: Incarnation,
    /// The founding members of the cluster in ascending order; empty if the server is in no cluster. A server
    /// in no cluster never votes and never becomes a candidate. A server that joined later is not in this
    /// list.
    pub founding: Vec<Founder>,
    /// The backup from which the directory was restored. All founding members must have the same origin.
    pub origin: Option<Origin>,
    /// How many processes were started on this directory. It is increased and synced before a process sends
    /// its first message, so that the other servers recognize an old copy of the directory.
    pub boot_number: u64,
    /// The random numbers of the latest boots, newest first, at most [`NONCES_MAX`]. They prove to another
    /// server that this directory has been through the boot that the other server knows, and so is no older
    /// copy.
    pub nonces: Vec<u64>,
}

impl Identity {
    /// The identity of a new directory, which is in no cluster.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self { node, incarnation, founding: Vec::new(), origin: None, boot_number: 0, nonces: Vec::new() }
    }

    /// The identity after another boot, which has drawn this nonce.
    #[must_use]
    pub fn booted(&self, nonce: u64) -> Self {
        let nonces = std::iter::once(nonce).chain(self.nonces.iter().copied()).take(NONCES_MAX).collect();
        Self { boot_number: self.boot_number.saturating_add(1), nonces, ..self.clone() }
    }

    /// The latest boot of this directory.
    pub fn boot(&self) -> Boot {
        Boot { number: self.boot_number, nonce: self.nonces.first().copied().unwrap_or_default() }
    }

    /// The identity after joining a cluster that these members have founded.
    ///
    /// # Panics
    /// If the directory was restored from a backup, because its state then differs from the cluster's; or as
    /// [`Self::founded`] for an invalid list.
    #[must_use]
    pub fn joined(&self, founders: &[Founder]) -> Self {
        assert!(self.origin.is_none(), "a restored directory cannot join a cluster");
        self.in_cluster_of(founders)
    }

    /// The identity after founding a cluster with these members.
    ///
    /// # Panics
    /// If this directory is not in the list, a node id occurs twice, there are more than [`MEMBERS_MAX`]
    /// members, or the directory belongs to another cluster.
    #[must_use]
    pub fn founded(&self, members: &[Founder]) -> Self {
        let founded = self.in_cluster_of(members);
        assert!(founded.is_founder(), "a founding member is missing in its own list");
        founded
    }

    fn in_cluster_of(&self, founders: &[Founder]) -> Self {
        let mut founding = founders.to_vec();
        founding.sort_unstable();
        assert!(
            self.founding.is_empty() || self.founding == founding,
            "the directory belongs to another cluster"
        );
        assert!((1..=MEMBERS_MAX).contains(&founding.len()), "an invalid number of founding members");
        assert!(are_distinct(&founding), "a node id occurs twice");
        Self { founding, ..self.clone() }
    }

    /// Whether this directory took part in founding its cluster.
    pub fn is_founder(&self) -> bool {
        self.founding.contains(&Founder { id: self.node, incarnation: self.incarnation })
    }

    /// The cluster, if the server is in one.
    pub fn cluster(&self) -> Option<ClusterId> {
        (!self.founding.is_empty()).then(|| ClusterId::of(&self.founding))
    }
}

fn are_distinct(sorted: &[Founder]) -> bool {
    sorted.windows(2).all(|pair| pair[0].id < pair[1].id)
}

/// Reads the identity of the directory; `None` if it has none.
pub fn load(disk: &dyn Disk) -> Result<Option<Identity>, FileError> {
    FILE.load(disk, decode)
}

/// Stores the identity. The result is durable on return: otherwise a power failure could remove the server
/// from its cluster, and it would join again without its votes.
pub fn store(disk: &dyn Disk, identity: &Identity) -> Result<(), DiskError> {
    FILE.store(disk, &encode(identity))
}

/// Stores the identity after a new boot.
pub(crate) fn store_boot(disk: &dyn Disk, identity: &Identity) -> Result<(), DiskError> {
    sabotage!(store_boot(disk, identity));
    store(disk, identity)
}

pub(crate) fn encode(identity: &Identity) -> Vec<u8> {
    let Identity { node, incarnation, founding, origin, boot_number, nonces } = identity;
    let members = founding.iter().flat_map(|member| [member.id.get(), member.incarnation.0]);
    let numbers = [node.get(), incarnation.0, *boot_number, founding.len() as u64].into_iter().chain(members);
    let numbers = numbers.chain([nonces.len() as u64]).chain(nonces.iter().copied());
    let mut content: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    content.extend(origin.iter().flat_map(|origin| origin.to_bytes()));
    content
}

pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Identity> {
    let (node, incarnation) = (NodeId::new(fields.u64()?)?, Incarnation(fields.u64()?));
    let boot_number = fields.u64()?;
    let founding = fields.list(MEMBERS_MAX, |fields| {
        Some(Founder { id: NodeId::new(fields.u64()?)?, incarnation: Incarnation(fields.u64()?) })
    })?;
    let nonces = fields.list(NONCES_MAX, Fields::u64)?;
    let origin = if fields.0.is_empty() { None } else { Some(Origin::from_bytes(&fields.bytes()?)?) };
    let identity = Identity { node, incarnation, founding, origin, boot_number, nonces };
    let may_be_member = identity.founding.is_empty() || origin.is_none() || identity.is_founder();
    (may_be_member && are_distinct(&identity.founding)).then_some(identity)
}
