//! Runs long reads on a thread of their own, so that neither other clients nor the other servers wait for
//! these reads.

use std::sync::mpsc::{self, Sender};

use quorate_replica::Answer;
use quorate_replica::long_read::LongRead;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The main loop's handle of the thread. The replica limits the number of reads.
#[derive(Debug)]
pub(crate) struct ReadThread {
    reads: Sender<LongRead>,
    pub(crate) answers: UnboundedReceiver<Answer>,
}

impl ReadThread {
    pub(crate) fn start() -> std::io::Result<Self> {
        let (reads, queue) = mpsc::channel::<LongRead>();
        let (report, answers) = unbounded_channel();
        let work = move || {
            // If the main loop is gone, the process is ending.
            queue.into_iter().map(LongRead::run).try_for_each(|answer| report.send(answer))
        };
        std::thread::Builder::new().name("reads".to_owned()).spawn(work)?;
        Ok(Self { reads, answers })
    }

    pub(crate) fn submit(&self, read: LongRead) {
        let _ = self.reads.send(read);
    }
}
