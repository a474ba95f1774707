//! `loom` tries every order in which two threads can use a mailbox. It reports a lost wake-up as a deadlock.

#[allow(dead_code, reason = "the rest concerns only one thread")]
#[path = "../../src/mailbox.rs"]
mod source;

use loom::future::block_on;
use loom::{sync, thread};
use source::Mailbox;

#[test]
fn all_items_arrive_in_order_before_the_end() {
    loom::model(|| {
        let (mailbox, batches) = Mailbox::new();
        let sender = thread::spawn(move || {
            for batch in [&[1, 2][..], &[], &[3]] {
                batch.iter().for_each(|item| mailbox.push(*item));
                mailbox.send();
            }
        });
        let (mut all, mut batch) = (Vec::new(), Vec::new());
        while block_on(batches.take(&mut batch)) {
            assert_ne!(batch, [1], "a batch was cut");
            all.append(&mut batch);
        }
        assert_eq!(all, [1, 2, 3]);
        sender.join().unwrap();
    });
}

/// Here no later item and no closing can hide a lost wake-up, as is the case after a pause of the sender.
#[test]
fn a_thread_that_waits_is_woken() {
    loom::model(|| {
        let (mailbox, batches) = Mailbox::new();
        let receiver = thread::spawn(move || {
            let mut batch = Vec::new();
            assert!(block_on(batches.take(&mut batch)));
            batch
        });
        mailbox.push(1);
        mailbox.send();
        assert_eq!(receiver.join().unwrap(), [1]);
    });
}
