//! Whole machines: `quorate init`, `serve` with a supervisor, and `quorate machines`.

mod advice;
mod applications;
mod console;
mod console_access;
mod diagnosis;
mod discovery;
mod interrupted;
mod mistakes;
mod moving;
mod readiness;
mod repair;
mod restarts;
mod restoring;
mod service;
mod splitting;
mod takeover;
mod zones;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use quorate_harness::{Client, Server, eventually, ok, pause};
use quorate_resp::Frame;

/// A database in each of the first two groups.
const DATABASES: [&str; 2] = ["2", "1"];

/// An application that counts in two databases through one proxy. Each answer must be the next number.
struct Shop {
    paid: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
    proxy: Server,
}

impl Shop {
    fn open(proxy: Server) -> Self {
        let (paid, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, ends, mut client) = (Arc::clone(&paid), Arc::clone(&is_over), proxy.client());
        let thread = std::thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) {
                let next = count.load(Ordering::Relaxed) + 1;
                for database in DATABASES {
                    assert_eq!(client.call(&["SELECT", database]), ok());
                    assert_eq!(client.call(&["INCR", "paid"]), Frame::Integer(next.cast_signed()));
                }
                count.store(next, Ordering::Relaxed);
                pause();
            }
        });
        let shop = Self { paid, is_over, thread, proxy };
        shop.goes_on();
        shop
    }

    #[track_caller]
    fn goes_on(&self) {
        let enough = self.paid.load(Ordering::Relaxed) + 5;
        eventually("more payments", || {
            assert!(!self.thread.is_finished(), "the shop has failed. Its proxy says:\n{}", self.proxy.log());
            self.paid.load(Ordering::Relaxed) >= enough
        });
    }

    /// Returns the number of payments.
    #[track_caller]
    fn close(self) -> u64 {
        self.goes_on();
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.paid.load(Ordering::Relaxed)
    }
}

/// The number of payments in each database.
fn payments(client: &mut Client) -> [String; 2] {
    DATABASES.map(|database| {
        assert_eq!(client.call(&["SELECT", database]), ok());
        quorate_harness::text(&client.call(&["GET", "paid"]))
    })
}
