//! Runs long reads on a thread of their own, so that neither other clients nor the other servers wait for
//! these reads.

use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use quorate_replica::long_read::{FinishedRead, LongRead};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The most processor time of one read. The budget of a read stands for a quarter of this, so the limit only
/// ends work that is far slower than its charges, such as arithmetic on subnormal numbers.
const PROCESSOR_TIME_MAX: Duration = Duration::from_secs(5);

/// This clock stands still while the server is throttled or frozen.
fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

fn run(read: LongRead) -> FinishedRead {
    let end = processor_time() + PROCESSOR_TIME_MAX;
    read.run_while(move || processor_time() < end)
}

/// The main loop's handle of the thread. The replica limits the number of reads.
#[derive(Debug)]
pub(crate) struct ReadThread {
    reads: Sender<LongRead>,
    pub(crate) answers: UnboundedReceiver<FinishedRead>,
}

impl ReadThread {
    pub(crate) fn start() -> std::io::Result<Self> {
        let (reads, queue) = mpsc::channel::<LongRead>();
        let (report, answers) = unbounded_channel();
        let work = move || {
            // If the main loop is gone, the process is ending.
            queue.into_iter().map(run).try_for_each(|answer| report.send(answer))
        };
        std::thread::Builder::new().name("reads".to_owned()).spawn(work)?;
        Ok(Self { reads, answers })
    }

    pub(crate) fn submit(&self, read: LongRead) {
        let _ = self.reads.send(read);
    }
}
