//! Computes the entry of a key, and decides whether the key is *oversized*. An oversized key is still found,
//! because each search reads it. So these limits can bound any work without refusing a write or an expiry.
//!
//! The indexes of a key share the limits for that key. An entry keeps its larger share when further indexes
//! arrive, so all entries of a key together can have 1 + 1/2 + … + 1/32, or about four times, these limits.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_search::{Definition, Document, Integers, Term, Unindexed};

use super::Source;
use super::entry::{Content, Entry, HEAD_BYTES, METER, POSTING_NS, Stamp, TERM_NS, tag_ns, with_head};
use crate::basics::data_budget::{apart, charge_ns};
use crate::values::record::Record;

/// The limits for one entry.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const TERMS_MAX: u64 = 10_000;
const EXTRACTION_NS_MAX: u64 = 100_000_000;
const EXTRACTION_BYTES_MAX: u64 = 4 << 20;

/// The most work for removing the postings of one key from all its indexes.
const KEY_POSTINGS_NS_MAX: u64 = 64_000_000;
/// The most work for the extractions of one key in all its indexes: in all, and for each byte of its value.
const KEY_EXTRACTION_NS_MAX: u64 = 200_000_000;
const VALUE_BYTE_NS_MAX: u64 = 1_000;
/// The work that an extraction gets besides that, however small the value is: in all, and for each field.
const FREE_NS: u64 = 10_000;
const FREE_FIELD_NS: u64 = 1_000;

/// Why the entry of a key is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A command has written the key. The number is the place of this write in its transaction or script.
    Write(u16),
    /// A command has changed only TTLs, or fields have expired.
    Deadlines,
    /// A build or a revision has reached the key.
    Build,
}

/// What decides the entry of a key, besides its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occasion {
    pub(super) cause: Cause,
    /// The number of indexes with a prefix of the key; at least 1.
    pub(super) indexes: u64,
    /// If not, the key becomes oversized instead of getting a longer entry.
    pub(super) may_grow: bool,
}

/// The limits that differ between entries.
#[derive(Clone, Copy)]
struct Share {
    extraction_ns: u64,
    postings_ns: u64,
    document_bytes: usize,
}

impl Share {
    const WHOLE: Self =
        Self { extraction_ns: EXTRACTION_NS_MAX, postings_ns: u64::MAX, document_bytes: DOCUMENT_BYTES_MAX };
}

/// A key that has the type of an index. No result depends on the time, or on the budget that the running
/// command has left.
#[derive(Clone, Copy)]
pub(crate) struct Extraction<'a> {
    pub(crate) source: Source<'a>,
    pub(crate) definition: &'a Definition,
    pub(crate) record: Record<'a>,
}

impl Extraction<'_> {
    /// The entry that follows from the value alone, as each entry does below format level 14.
    pub(crate) fn plain_entry(self) -> Vec<u8> {
        self.extract(Share::WHOLE, self.source.integers(), Stamp::of(self.record, 0))
    }

    /// The entry that replaces `old`.
    pub(super) fn next_entry(self, old: Option<Entry<'_>>, occasion: Occasion) -> Vec<u8> {
        if !self.source.is_bounded {
            return self.plain_entry();
        }
        let stamp = self.stamp(old, occasion.cause);
        let stays = |old: &Entry<'_>| match old.content() {
            Content::Document => occasion.cause != Cause::Build && self.is_hash_of(*old),
            Content::Oversized => !occasion.may_grow,
            Content::WrongType(_) => false,
        };
        match old.filter(stays) {
            Some(old) => with_head(old.0.to_vec(), old.content(), stamp, self.record),
            None => self.extract(self.share(old, occasion), Integers::Exact, stamp),
        }
    }

    /// The entry of which a snapshot has this content and stamp. If any rules have given a document, the most
    /// lenient rules give the same one.
    pub(super) fn stored_entry(self, content: Content, stamp: Stamp) -> Vec<u8> {
        sabotage!(stored_entry(self));
        match content {
            Content::Document => self.extract(Share::WHOLE, Integers::Truncated, stamp),
            Content::Oversized | Content::WrongType(_) => with_head(Vec::new(), content, stamp, self.record),
        }
    }

    fn stamp(self, old: Option<Entry<'_>>, cause: Cause) -> Stamp {
        sabotage!(stamp(cause, Stamp::of(self.record, 0)));
        match cause {
            Cause::Write(place) => Stamp::of(self.record, place),
            Cause::Deadlines | Cause::Build => old.map_or(Stamp::of(self.record, 0), Entry::stamp),
        }
    }

    /// Whether the key is a hash whose indexed fields are as in this entry.
    fn is_hash_of(self, entry: Entry<'_>) -> bool {
        let both = self.record.found(self.source.seed).zip(entry.document().ok());
        both.is_some_and(|(hash, document)| self.definition.has_document(&|it| hash.value(it), document))
    }

    fn share(self, old: Option<Entry<'_>>, Occasion { indexes, may_grow, .. }: Occasion) -> Share {
        let of_key_ns = (self.record.len() as u64 * VALUE_BYTE_NS_MAX).min(KEY_EXTRACTION_NS_MAX);
        let free_ns = FREE_NS + FREE_FIELD_NS * self.definition.fields.len() as u64;
        let old_bytes = old.map_or(0, |old| old.0.len() - HEAD_BYTES);
        Share {
            extraction_ns: (free_ns + of_key_ns / indexes).min(EXTRACTION_NS_MAX),
            postings_ns: KEY_POSTINGS_NS_MAX / indexes,
            document_bytes: if may_grow { DOCUMENT_BYTES_MAX } else { old_bytes },
        }
    }

    fn extract(self, share: Share, integers: Integers, stamp: Stamp) -> Vec<u8> {
        let Self { source, definition, record } = self;
        let mut entry = Vec::with_capacity(256);
        entry.resize(HEAD_BYTES, 0);
        let (extracted, _) =
            apart([share.extraction_ns, EXTRACTION_BYTES_MAX], || match record.found(source.seed) {
                Some(hash) => definition.extract_hash(&|field| hash.value(field), &mut entry, METER),
                None => definition.extract_json(&record.to_bytes(), integers, &mut entry, METER),
            });
        let content = match extracted {
            Some(Ok(())) if self.fits(Document(&entry[HEAD_BYTES..]), share) => Content::Document,
            Some(Err(Unindexed::WrongType(field))) => Content::WrongType(field),
            Some(Ok(()) | Err(Unindexed::OverBudget)) | None => Content::Oversized,
        };
        charge_ns(entry.len().min(DOCUMENT_BYTES_MAX) as u64);
        with_head(entry, content, stamp, record)
    }

    fn fits(self, document: Document<'_>, share: Share) -> bool {
        /// The cost of counting a tag or a number that gets no posting.
        const COUNTED_NS: u64 = 15;
        if document.0.len() > share.document_bytes {
            return false;
        }
        let mut terms = 0;
        let mut tags_ns = 0;
        document.each_term(self.definition, &mut |_, term| {
            terms += 1;
            if let Term::Tag(tag) = term {
                tags_ns += tag_ns(tag, self.source);
            }
        });
        let fits = terms <= TERMS_MAX && terms * (TERM_NS + POSTING_NS) + tags_ns <= share.postings_ns;
        if !fits && self.source.is_bounded {
            charge_ns(terms * COUNTED_NS);
        }
        fits
    }
}
