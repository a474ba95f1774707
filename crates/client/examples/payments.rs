//! 10,000 payments in the cluster that `quorate demo` starts. Kill servers meanwhile: each payment counts
//! once.
//!
//! ```text
//! cargo run -p quorate-client --features redis --example payments
//! ```

use quorate_client::blocking::Redis;
use redis::{Commands, RedisResult};

#[expect(clippy::print_stdout, reason = "the output of the example")]
fn main() -> RedisResult<()> {
    let mut db = Redis::connect(["127.0.0.1:6379", "127.0.0.1:6380", "127.0.0.1:6381"])?;
    let before: u64 = db.get::<_, Option<u64>>("payments")?.unwrap_or_default();
    for _ in 0..10_000 {
        let _: u64 = db.incr("payments", 1)?;
    }
    println!("{} payments", db.get::<_, u64>("payments")? - before);
    Ok(())
}
