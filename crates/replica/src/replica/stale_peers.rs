//! Detects servers that run on an old copy of their data directory. Such a server has forgotten votes and
//! acknowledgements, so no message from it may count. This module looks only at the sender of a message, not
//! at its content.
//!
//! Every start of a process on a data directory is a *boot* with a number and a random nonce. For each
//! directory, this server stores the latest boot that it knows ([`KnownBoots`]), and it accepts messages only
//! from that boot. It accepts a new boot only if the process answers at the member's address and can name the
//! nonce of the boot known so far. That rejects both kinds of copies:
//!
//! - A copy that was made before the known boot cannot name its nonce.
//! - A copy that was made while the original runs, and was started elsewhere, is never asked for the nonce:
//!   the question goes to the member's address, and so to the original.
//!
//! After a restart, the exchange is:
//!
//! ```text
//! restarted server                                  this server
//!     │ ── any message, from an unknown boot ─────────▶ │ drops the message
//!     │ ◀────────── Introduce, to the member's address ─│
//!     │ ── Introduction, with the earlier nonces ─────▶ │ known nonce included: stores the boot,
//!     │                                                 │ and then accepts its messages
//!     │ ◀─────────────────────────────────── Outdated ──│ known nonce missing
//! ```

use std::collections::BTreeMap;

use quorate_raft::NodeId;
use quorate_storage::known_boots::Verdict;
use quorate_storage::{Boot, Incarnation, KnownBoots};

use crate::wire::{IdentityMessage, PeerEnvelope, PeerMessage, fields_bytes};

/// The most messages that wait until a new boot is stored. Further messages are dropped, which is safe
/// because the network may lose any message.
const WAITING_MESSAGES_MAX: usize = 1_024;
/// The most bytes of all waiting messages together; a single message may be larger.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The most boots that are tracked because they do not answer at their member's address.
const UNPROVEN_MAX: usize = 64;
/// Ticks after which the operator is told about a boot that does not answer. A restarted server proves its
/// boot within milliseconds.
const UNPROVEN_TICKS_MAX: u64 = 500;

/// The latest boots of the other servers, and the messages that wait until a new one is stored.
#[derive(Debug, Default)]
pub(crate) struct PeerBoots {
    stored: KnownBoots,
    /// The boots that are being written to disk.
    storing: Option<KnownBoots>,
    waiting: Vec<PeerEnvelope>,
    waiting_bytes: usize,
    /// Boots that have not answered yet, and the tick of their first message.
    unproven: BTreeMap<(NodeId, Incarnation), (Boot, u64)>,
}

/// What happens to a message.
pub(crate) enum Screening {
    /// The message is accepted.
    Accept(PeerEnvelope),
    /// The message waits until its sender's boot is stored. If this value contains boots, the caller stores
    /// them now.
    Wait(Option<KnownBoots>),
    /// The message is dropped.
    Drop,
    /// The message is dropped, and its sender must introduce itself first.
    Ask {
        /// The sender has not answered for a long time: tell the operator, once.
        is_suspicious: bool,
    },
    /// The message is dropped: its sender runs on an old copy of its directory.
    Outdated {
        /// The latest boot of that directory.
        known: Boot,
    },
}

impl PeerBoots {
    pub(super) fn new(stored: KnownBoots) -> Self {
        Self { stored, ..Self::default() }
    }

    /// Whether any boot was ever stored: only members store them.
    pub(super) fn has_any(&self) -> bool {
        !self.stored.is_empty()
    }

    /// The latest boots. A boot that is still being stored already makes older boots outdated.
    pub(crate) fn latest(&self) -> &KnownBoots {
        self.storing.as_ref().unwrap_or(&self.stored)
    }

    /// Decides about a message from a server of this cluster. If there are too many directories to remember,
    /// a directory for which `is_needed` is false is forgotten.
    pub(super) fn screen(
        &mut self,
        envelope: PeerEnvelope,
        tick: u64,
        is_needed: impl Fn(NodeId, Incarnation) -> bool,
    ) -> Screening {
        sabotage!(screen(self, &envelope));
        let (node, incarnation, boot) = (envelope.from, envelope.incarnation, envelope.boot);
        let directory = (node, incarnation);
        let latest = self.latest();
        if let Verdict::Outdated { known } = latest.judge(node, incarnation, boot) {
            return Screening::Outdated { known };
        }
        if self.stored.judge(node, incarnation, boot) == Verdict::Known {
            return Screening::Accept(envelope);
        }
        let known = latest.get(node, incarnation);
        if known != Some(boot) {
            let PeerMessage::Identity(IdentityMessage::Introduction { earlier }) = &envelope.message else {
                return Screening::Ask { is_suspicious: self.is_suspicious(directory, boot, tick) };
            };
            // A higher number alone proves nothing: a copy also gets a higher number if it is restarted often
            // enough.
            let continues = latest.continues(directory, boot, earlier).unwrap_or(true);
            if let (false, Some(known)) = (continues, known) {
                return Screening::Outdated { known };
            }
        }
        self.unproven.remove(&directory);
        let bytes = fields_bytes(&envelope.message);
        let has_room = self.waiting.is_empty()
            || self.waiting.len() < WAITING_MESSAGES_MAX && self.waiting_bytes + bytes <= WAITING_BYTES_MAX;
        if !has_room {
            return Screening::Drop;
        }
        let mut to_store = None;
        if self.storing.is_none() {
            let mut next = self.stored.clone();
            if !next.add(directory, boot, is_needed) {
                return Screening::Drop;
            }
            self.storing = Some(next.clone());
            to_store = Some(next);
        }
        self.waiting_bytes += bytes;
        self.waiting.push(envelope);
        Screening::Wait(to_store)
    }

    /// Whether this boot has sent messages for a long time, but does not answer at its member's address. True
    /// only once.
    fn is_suspicious(&mut self, directory: (NodeId, Incarnation), boot: Boot, tick: u64) -> bool {
        if self.unproven.len() >= UNPROVEN_MAX && !self.unproven.contains_key(&directory) {
            return false;
        }
        let (unproven, first_tick) = self.unproven.entry(directory).or_insert((boot, tick));
        if *unproven != boot {
            (*unproven, *first_tick) = (boot, tick);
        }
        let is_suspicious = tick.saturating_sub(*first_tick) >= UNPROVEN_TICKS_MAX;
        if is_suspicious {
            *first_tick = u64::MAX;
        }
        is_suspicious
    }

    /// Called when the boots that were being written are durable. Returns the messages that waited for this,
    /// in order.
    pub(super) fn stored_now(&mut self) -> Vec<PeerEnvelope> {
        if let Some(stored) = self.storing.take() {
            self.stored = stored;
        }
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ServiceMessage;

    fn message(number: u64, nonce: u64) -> PeerEnvelope {
        PeerEnvelope {
            cluster: None,
            from: NodeId::new(2).unwrap(),
            to: NodeId::new(1).unwrap(),
            incarnation: Incarnation(22),
            boot: Boot { number, nonce },
            message: PeerMessage::Service(ServiceMessage::ReadIndex {
                start: nonce,
                counter: number,
                term: None,
            }),
        }
    }

    fn introduction(number: u64, nonce: u64, earlier: &[u64]) -> PeerEnvelope {
        let message_of_boot = message(number, nonce);
        PeerEnvelope {
            message: PeerMessage::Identity(IdentityMessage::Introduction { earlier: earlier.to_vec() }),
            ..message_of_boot
        }
    }

    fn screen(boots: &mut PeerBoots, envelope: PeerEnvelope) -> Screening {
        boots.screen(envelope, 1, |_, _| true)
    }

    /// Boot 1 with nonce 7 is stored.
    fn after_first_boot() -> PeerBoots {
        let mut boots = PeerBoots::default();
        let first = screen(&mut boots, introduction(1, 7, &[]));
        assert!(matches!(first, Screening::Wait(Some(known)) if known.len() == 1));
        assert_eq!(boots.stored_now().len(), 1);
        boots
    }

    #[test]
    fn a_new_boot_counts_only_after_it_introduced_itself_and_is_stored() {
        let mut boots = PeerBoots::default();
        assert!(matches!(screen(&mut boots, message(1, 7)), Screening::Ask { .. }));
        assert!(matches!(screen(&mut boots, introduction(1, 7, &[])), Screening::Wait(Some(_))));
        assert!(matches!(screen(&mut boots, message(1, 7)), Screening::Wait(None)));
        assert!(
            matches!(screen(&mut boots, introduction(2, 8, &[7])), Screening::Wait(None)),
            "a later boot waits until the first is stored"
        );
        let waiting = boots.stored_now();
        assert_eq!(waiting.len(), 3);
        let mut again = waiting.into_iter().map(|envelope| screen(&mut boots, envelope));
        assert!(matches!(again.next(), Some(Screening::Accept(_))));
        assert!(matches!(again.next(), Some(Screening::Accept(_))));
        assert!(matches!(again.next(), Some(Screening::Wait(Some(_)))));
        assert!(again.next().is_none());
        // The later boot makes the first one outdated, even while it is being stored.
        assert!(matches!(
            screen(&mut boots, message(1, 7)),
            Screening::Outdated { known: Boot { number: 2, nonce: 8 } }
        ));
        assert!(matches!(screen(&mut boots, message(2, 8)), Screening::Wait(None)));
        assert_eq!(boots.stored_now().len(), 2);
        assert!(
            matches!(screen(&mut boots, message(2, 9)), Screening::Outdated { .. }),
            "the same number, but another process"
        );
        assert!(matches!(screen(&mut boots, message(2, 8)), Screening::Accept(_)));
    }

    /// A copy that was made before boot 1 and is restarted again and again has a higher boot number at some
    /// point.
    #[test]
    fn a_copy_with_a_higher_boot_number_is_outdated_too() {
        let mut boots = after_first_boot();
        assert!(matches!(screen(&mut boots, message(2, 9)), Screening::Ask { .. }));
        assert!(matches!(screen(&mut boots, introduction(2, 9, &[8])), Screening::Outdated { .. }));
        assert!(matches!(screen(&mut boots, introduction(4, 9, &[1, 2, 3])), Screening::Outdated { .. }));
        assert!(matches!(screen(&mut boots, introduction(4, 9, &[1, 2, 7])), Screening::Wait(Some(_))));
    }

    #[test]
    fn a_boot_that_never_answers_is_reported_once() {
        let mut boots = after_first_boot();
        let reports = |boots: &mut PeerBoots, nonce: u64, ticks: std::ops::Range<u64>| {
            let screenings = ticks.map(|tick| boots.screen(message(2, nonce), tick, |_, _| true));
            screenings.filter(|it| matches!(it, Screening::Ask { is_suspicious: true })).count()
        };
        assert_eq!(reports(&mut boots, 9, 0..UNPROVEN_TICKS_MAX), 0);
        assert_eq!(reports(&mut boots, 9, UNPROVEN_TICKS_MAX..5_000), 1);
        assert_eq!(reports(&mut boots, 10, 5_000..5_000 + UNPROVEN_TICKS_MAX), 0, "another process");
        assert!(matches!(screen(&mut boots, message(1, 7)), Screening::Accept(_)));
    }

    #[test]
    fn the_messages_that_wait_are_limited() {
        let mut boots = PeerBoots::default();
        for _ in 0..WAITING_MESSAGES_MAX {
            assert!(matches!(screen(&mut boots, introduction(1, 7, &[])), Screening::Wait(_)));
        }
        assert!(matches!(screen(&mut boots, message(1, 7)), Screening::Drop));
        assert_eq!(boots.stored_now().len(), WAITING_MESSAGES_MAX);
        assert!(matches!(screen(&mut boots, message(1, 7)), Screening::Accept(_)));
    }
}
