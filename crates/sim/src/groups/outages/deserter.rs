//! A worker that leaves while it waits for a job. The commands behind its `BLPOP` exhaust the flow control. A
//! job that is added afterwards must stay in its list.

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::faults::Record;
use super::network::{Network, Process, Socket};
use crate::world::schedule::{MS, Micros, SECOND};

/// The time between two steps. It is enough for everything that a healthy cluster does after a step.
const STEP: Micros = 600 * MS;
/// The number of commands behind the `BLPOP`, which arrive in two parts. The server stops reading after the
/// first.
const FILLERS: usize = 40;

pub(super) struct Deserter {
    own: Process,
    proxy: Process,
    /// The number of the current job, which has a list of its own.
    job: u64,
    step: u64,
    begun_at: Micros,
    socket: Option<Socket>,
}

impl Deserter {
    pub(super) fn new(own: Process, proxy: Process) -> Self {
        Self { own, proxy, job: 0, step: 0, begun_at: 0, socket: None }
    }

    /// Takes the next step if it is due.
    pub(super) fn work(&mut self, record: &Record, network: &mut Network) -> Result<(), String> {
        if network.now() < self.begun_at + self.step * STEP {
            return Ok(());
        }
        let list = format!("jobs.{}", self.job);
        self.step += 1;
        match self.step {
            1 => {
                self.socket = network.connect(self.own, self.proxy, true);
                self.send(&["BLPOP", &list, "0"], 1, network);
            }
            2 => self.send(&["LLEN", &list], FILLERS, network),
            3 => {
                self.send(&["LLEN", &list], FILLERS, network);
                // The proxy passes on the commands of a worker that leaves at once, and drops them otherwise.
                if self.job.is_multiple_of(2) {
                    self.disconnect(network);
                }
            }
            4 => self.disconnect(network),
            5 => {
                self.socket = network.connect(self.own, self.proxy, true);
                self.send(&["LPUSH", &list, "job"], 1, network);
            }
            6 => self.send(&["LLEN", &list], 1, network),
            _ => {
                let answers = self.answers(network);
                // After a fault, the news that the worker has left may be late or lost.
                if answers == [Frame::Integer(1), Frame::Integer(0)] && record.is_calm_since(self.begun_at) {
                    return Err(format!("a worker that has left takes the job in {list}"));
                }
                self.disconnect(network);
                (self.job, self.step, self.begun_at) =
                    (self.job + 1, 0, network.now() + network.prng.below(3 * SECOND));
            }
        }
        Ok(())
    }

    fn send(&self, words: &[&str], times: usize, network: &mut Network) {
        let mut bytes = BytesMut::new();
        (0..times).for_each(|_| encode_command(&mut bytes, words));
        self.socket.into_iter().for_each(|socket| network.send(socket, &mut bytes));
    }

    fn answers(&self, network: &mut Network) -> Vec<Frame> {
        let (mut bytes, mut decoder) = (BytesMut::new(), ReplyDecoder::new(ReplyLimits::default()));
        if let Some(socket) = self.socket {
            // If the proxy has died, answers are missing.
            let _ = network.receive(socket, &mut bytes);
        }
        std::iter::from_fn(|| decoder.decode(&mut bytes).ok().flatten()).collect()
    }

    fn disconnect(&mut self, network: &mut Network) {
        self.socket.take().into_iter().for_each(|socket| network.close(socket));
    }
}
