//! The threads that serve clients. Each has a runtime of its own, and a client stays on its thread, together
//! with its relays and its connections to servers. So a command wakes no other thread.

use std::cell::Cell;
use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The most threads of a proxy.
pub const THREADS_MAX: usize = 64;
/// By default, the proxy of a machine gets one thread for this number of cores. The servers need the other
/// cores. The Helm chart applies the same rule to the cores that a pod requests.
const CORES_PER_THREAD: usize = 3;

/// The number of threads for a proxy that shares its machine with servers.
pub fn threads_beside_servers() -> usize {
    // `available_parallelism` respects the CPU quota of a container.
    for_cores(available_parallelism().map_or(1, NonZero::get))
}

fn for_cores(cores: usize) -> usize {
    (cores / CORES_PER_THREAD).clamp(1, THREADS_MAX)
}

thread_local! {
    /// The index of this thread among the threads that serve clients.
    static NUMBER: Cell<usize> = const { Cell::new(0) };
}

/// A value for each thread. Each value has its own cache lines, so a thread that changes its value does not
/// slow down the others.
#[derive(Debug)]
pub(crate) struct PerThread<T>(Box<[Padded<T>]>);

#[derive(Debug)]
#[repr(align(128))]
struct Padded<T>(T);

impl<T> PerThread<T> {
    pub(crate) fn new(threads: usize, mut value: impl FnMut() -> T) -> Self {
        Self((0..threads).map(|_| Padded(value())).collect())
    }

    /// The value of the calling thread.
    pub(crate) fn own(&self) -> &T {
        &self.0[NUMBER.get()].0
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|padded| &padded.0)
    }
}

struct Thread {
    runtime: Handle,
    /// Each client of the thread holds a clone.
    clients: Arc<()>,
    /// The thread ends when this is dropped. `None` for the thread that has started the others.
    _stop: Option<oneshot::Sender<()>>,
}

/// All threads. The first one also accepts clients, and checks the servers.
pub(crate) struct Threads(Vec<Thread>);

impl Threads {
    /// Uses the calling thread, and starts further threads until there are `count`.
    pub(crate) async fn start(count: usize) -> io::Result<Self> {
        let mut all = vec![Thread { runtime: Handle::current(), clients: Arc::default(), _stop: None }];
        for number in 1..count {
            let ((tell, started), (stop, stopped)) = (oneshot::channel(), oneshot::channel::<()>());
            std::thread::Builder::new().name("clients".to_owned()).spawn(move || {
                NUMBER.set(number);
                let built = Builder::new_current_thread().enable_all().build();
                match built {
                    Ok(runtime) => {
                        // If the proxy has given up its start, `stopped` is ready at once.
                        let _ = tell.send(Ok(runtime.handle().clone()));
                        let _ = runtime.block_on(stopped);
                        // This shutdown does not wait for a DNS lookup in progress.
                        runtime.shutdown_background();
                    }
                    Err(error) => drop(tell.send(Err(error))),
                }
            })?;
            let runtime = started.await.map_err(io::Error::other)??;
            all.push(Thread { runtime, clients: Arc::default(), _stop: Some(stop) });
        }
        Ok(Self(all))
    }

    /// Serves a client on the thread that has the fewest clients.
    pub(crate) fn spawn(&self, client: impl Future<Output = ()> + Send + 'static) {
        // Of equal threads, the first one comes last, because it has other work too.
        let threads = self.0.iter().rev();
        let thread =
            threads.min_by_key(|it| Arc::strong_count(&it.clients)).expect("there is a first thread");
        let counted = Arc::clone(&thread.clients);
        // Without the box, the task would have room for the large future twice.
        let client = Box::pin(client);
        thread.runtime.spawn(async move {
            client.await;
            drop(counted);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn the_servers_keep_most_cores() {
        assert_eq!([1, 2, 4, 8, 32, 256].map(for_cores), [1, 1, 1, 2, 10, 64]);
    }

    #[tokio::test]
    async fn each_thread_gets_the_same_number_of_clients() {
        let (threads, mut counts, mut clients) =
            (Threads::start(3).await.unwrap(), HashMap::new(), Vec::new());
        for _ in 0..6 {
            let ((tell, told), (client, left)) = (oneshot::channel(), oneshot::channel::<()>());
            threads.spawn(async move {
                tell.send(std::thread::current().id()).unwrap();
                let _ = left.await;
            });
            *counts.entry(told.await.unwrap()).or_insert(0) += 1;
            clients.push(client);
        }
        assert_eq!(Vec::from_iter(counts.into_values()), [2, 2, 2]);
    }
}
