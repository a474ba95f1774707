//! A consumer that blocks on one proxy, and a producer on the other proxy. The promise: **a split keeps no
//! job from a blocked client**. Nothing fails in the runs with couriers, so each job must arrive, once.

use std::collections::BTreeMap;

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::Settings;
use super::network::{Network, Process, Socket};
use crate::world::schedule::{Micros, SECOND};

/// The couriers begin at this time, when the groups are founded.
const FIRST_AT: Micros = 5 * SECOND;
/// The consumer waits in its group within this time after it has sent its command.
const ARRIVING: Micros = 2 * SECOND;
/// A job arrives within this time.
const DELIVERY: Micros = 5 * SECOND;

enum Stage {
    Idle,
    /// The consumer has been waiting since this time.
    Waiting(Micros),
    /// The producer has sent the job at this time.
    Sent(Micros),
}

pub(super) struct Courier {
    own: Process,
    key: String,
    /// The consumer uses `XREAD BLOCK 0 … $`, and not `BLPOP`.
    is_stream: bool,
    /// The connections of the consumer and of the producer.
    sockets: Option<[Socket; 2]>,
    input: BytesMut,
    jobs: u64,
    stage: Stage,
}

impl Courier {
    /// One courier with a list and one with a stream, for each group at the end of the run.
    pub(super) fn all(settings: Settings, own: Process) -> Vec<Self> {
        let tags = (0..100).map(|number| format!("{{{number}}}"));
        let by_group: BTreeMap<u8, String> =
            tags.map(|tag| (settings.sharding().group_of(0, tag.as_bytes()), tag)).collect();
        let courier = |(tag, is_stream): (&String, bool)| Self {
            own,
            key: format!("{tag}{}", if is_stream { "stream" } else { "queue" }),
            is_stream,
            sockets: None,
            input: BytesMut::new(),
            jobs: 0,
            stage: Stage::Idle,
        };
        by_group.values().flat_map(|tag| [(tag, false), (tag, true)]).map(courier).collect()
    }

    fn send(&self, at: usize, command: &str, network: &mut Network) {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &command.split(' ').collect::<Vec<_>>());
        self.sockets.into_iter().for_each(|sockets| network.send(sockets[at], &mut bytes));
    }

    /// Sends a job with some probability, because a split is imminent.
    pub(super) fn hurry(&mut self, network: &mut Network) {
        if network.prng.chance(0.5) {
            self.produce(network);
        }
    }

    fn produce(&mut self, network: &mut Network) {
        if matches!(self.stage, Stage::Waiting(since) if network.now() > since + ARRIVING) {
            let Self { key, jobs, .. } = self;
            let command = if self.is_stream {
                format!("XADD {key} * job j{jobs}")
            } else {
                format!("RPUSH {key} j{jobs}")
            };
            self.send(1, &command, network);
            self.stage = Stage::Sent(network.now());
        }
    }

    pub(super) fn work(&mut self, network: &mut Network) -> Result<(), String> {
        let Some([consumer, _]) = self.sockets else {
            if network.now() >= FIRST_AT {
                let [first, second] = [0, 1].map(|at| network.connect(self.own, Process::Proxy(at), true));
                self.sockets = first.zip(second).map(Into::into);
            }
            return Ok(());
        };
        let key = &self.key;
        network
            .receive(consumer, &mut self.input)
            .map_err(|_| format!("the consumer of {key} is disconnected"))?;
        let answer: Option<Frame> =
            ReplyDecoder::new(ReplyLimits::default()).decode(&mut self.input).ok().flatten();
        match (&self.stage, answer) {
            (Stage::Idle, None) => {
                let command = if self.is_stream {
                    format!("XREAD BLOCK 0 STREAMS {key} $")
                } else {
                    format!("BLPOP {key} 0")
                };
                self.send(0, &command, network);
                self.stage = Stage::Waiting(network.now());
            }
            (Stage::Waiting(_), None) if network.prng.chance(0.02) => self.produce(network),
            (Stage::Sent(at), None) if network.now() > at + DELIVERY => {
                return Err(format!("job {} in {key} does not reach its blocked consumer", self.jobs));
            }
            (_, None) => {}
            (Stage::Sent(_), Some(answer))
                if format!("{answer:?}").contains(&format!("\"j{}\"", self.jobs)) =>
            {
                (self.jobs, self.stage) = (self.jobs + 1, Stage::Idle);
            }
            (_, Some(answer)) => {
                return Err(format!("the consumer of {key} gets {answer:?} for job {}", self.jobs));
            }
        }
        Ok(())
    }
}
