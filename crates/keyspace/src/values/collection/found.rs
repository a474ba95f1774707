//! Read access to a collection, whether or not it is packed (stored as one block of bytes, because it is
//! small).
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Deref;

use super::{Collection, HASH_BYTES, Kind, Names, Packed};
use crate::basics::costs::{FOUND_NS, charge_for};
use crate::basics::data_budget::charge_ns;

/// A collection that a command has found, and that may be packed. The methods of this type read the packed
/// block directly. The methods of [`Collection`], reached through `Deref`, open (unpack) the block first.
pub(crate) enum Found<'a> {
    Open(Cow<'a, Collection>),
    Packed { packed: Packed<'a>, seed: u64, opened: OnceCell<Collection> },
}

impl Deref for Found<'_> {
    type Target = Collection;

    fn deref(&self) -> &Collection {
        match self {
            Self::Open(collection) => collection,
            Self::Packed { packed, seed, opened } => opened.get_or_init(|| {
                self.charge_to_open();
                packed.open(*seed)
            }),
        }
    }
}

impl<'a> Found<'a> {
    pub(crate) fn packed(packed: Packed<'a>, seed: u64) -> Self {
        Self::Packed { packed, seed, opened: OnceCell::new() }
    }

    /// Charges for opening a packed collection. Some commands read the block directly, but are still charged
    /// for opening it: an earlier version did open the block, and costs are part of the log format.
    pub(crate) fn charge_to_open(&self) {
        if let Self::Packed { packed, .. } = self {
            charge_ns(packed.opening_ns());
        }
    }

    /// All fields of a hash with their values, like [`Collection::names`].
    pub(crate) fn fields(&self) -> Names<'_> {
        match self {
            Self::Open(hash) => hash.names(0..hash.len()),
            Self::Packed { packed, .. } => {
                charge_ns(FOUND_NS);
                Names::Packed(packed.fields(), packed.len())
            }
        }
    }

    /// The bytes of all fields and values, like [`Collection::bytes_between`].
    pub(crate) fn field_bytes(&self) -> usize {
        self.fields().map(|(field, value)| HASH_BYTES + field.len() + value.len()).sum()
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Open(collection) => collection.len(),
            Self::Packed { packed, .. } => packed.len(),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Open(collection) => collection.kind(),
            Self::Packed { packed, .. } => packed.kind,
        }
    }

    /// The value of a field of a hash.
    pub(crate) fn value(&self, field: &[u8]) -> Option<&[u8]> {
        match self {
            Self::Open(collection) => collection.value(field),
            Self::Packed { packed, .. } => {
                charge_for(FOUND_NS, field.len()).then_some(())?;
                packed.fields().find(|(other, _)| *other == field).map(|(_, value)| value)
            }
        }
    }

    /// The score of a member of a sorted set.
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Open(collection) => collection.score(member),
            Self::Packed { packed, .. } => {
                if charge_for(FOUND_NS, member.len()) {
                    packed.score(member)
                } else {
                    None
                }
            }
        }
    }

    /// Whether there is such a field or member.
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::Open(collection) => collection.contains(name),
            Self::Packed { packed, .. } => match packed.kind {
                Kind::Hash => self.value(name).is_some(),
                Kind::Set | Kind::SortedSet => self.score(name).is_some(),
                Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => false,
            },
        }
    }
}
