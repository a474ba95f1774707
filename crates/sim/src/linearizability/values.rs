//! The value of a key, as far as any reply of the history can show it.
//!
//! All values in the replies are in one sorted list. The values that begin with the present value are next to
//! each other, so a range of the list and a length describe the present value. If no value in the list begins
//! with the present value, no reply can show its bytes, now or after any appends. Then only its length
//! matters. This makes indistinguishable states equal, and an append needs only a search in the list.

use bytes::Bytes;

/// The value of the key, as far as the replies can show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Absent,
    /// The key's value has the length `bytes`, and the values at `first..end` of the list begin with it.
    Seen {
        first: usize,
        end: usize,
        bytes: usize,
    },
    /// No reply contains the key's value, or any value that appends could turn it into.
    Unseen {
        bytes: usize,
    },
}

impl State {
    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Seen { bytes, .. } | Self::Unseen { bytes } => bytes,
        }
    }

    /// Whether the value at this index begins with the key's value.
    pub(super) fn leads_to(self, place: usize) -> bool {
        match self {
            Self::Seen { first, end, .. } => (first..end).contains(&place),
            Self::Absent | Self::Unseen { .. } => false,
        }
    }
}

/// The values in all replies, sorted and without duplicates.
pub(super) struct Values(Vec<Bytes>);

impl Values {
    pub(super) fn new(mut values: Vec<Bytes>) -> Self {
        values.sort_unstable();
        values.dedup();
        Self(values)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// The index of `value` in the list.
    pub(super) fn place(&self, value: &Bytes) -> usize {
        self.0.binary_search(value).expect("every answered value is in the list")
    }

    /// The state with this value.
    pub(super) fn holding(&self, value: &[u8]) -> State {
        self.narrowed(0, self.0.len(), 0, value)
    }

    pub(super) fn appended(&self, state: State, suffix: &[u8]) -> State {
        match state {
            State::Absent => self.holding(suffix),
            State::Seen { first, end, bytes } => self.narrowed(first, end, bytes, suffix),
            State::Unseen { bytes } => State::Unseen { bytes: bytes + suffix.len() },
        }
    }

    /// The index of the value that equals this state.
    pub(super) fn exactly(&self, state: State) -> Option<usize> {
        // A value comes before all longer values that begin with it.
        match state {
            State::Seen { first, bytes, .. } if self.0[first].len() == bytes => Some(first),
            State::Absent | State::Seen { .. } | State::Unseen { .. } => None,
        }
    }

    /// Whether any value contains these bytes.
    pub(super) fn hold(&self, bytes: &[u8]) -> bool {
        if bytes.is_empty() {
            return true;
        }
        // If the next value begins with this value, a search in the next value covers both.
        let longest = |at: usize| self.0.get(at + 1).is_none_or(|next| !next.starts_with(&self.0[at]));
        (0..self.0.len())
            .filter(|at| longest(*at))
            .any(|at| self.0[at].windows(bytes.len()).any(|part| part == bytes))
    }

    /// Narrows the range `first..end` to the values that continue with `suffix` after their first `bytes`
    /// bytes. All values of the range must agree in those first bytes.
    fn narrowed(&self, first: usize, end: usize, bytes: usize, suffix: &[u8]) -> State {
        let range = &self.0[first..end];
        let from = range.partition_point(|value| &value[bytes..] < suffix);
        let count = range[from..].partition_point(|value| value[bytes..].starts_with(suffix));
        let bytes = bytes + suffix.len();
        match count {
            0 => State::Unseen { bytes },
            _ => State::Seen { first: first + from, end: first + from + count, bytes },
        }
    }
}
