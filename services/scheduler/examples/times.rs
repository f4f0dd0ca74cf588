//! Prints when schedules are due, one line per line of stdin. tests/clients/cron.py compares the result with other
//! implementations.

use serde::Deserialize;
use service_scheduler::ScheduleTrigger;
use std::error::Error;
use std::io::{Write, stdin, stdout};

#[derive(Deserialize)]
struct DueTimesQuery {
    when: ScheduleTrigger,
    after_ms: u64,
    count: usize,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut out = stdout().lock();
    for line in stdin().lines() {
        let DueTimesQuery { when, after_ms, count } = serde_json::from_str(&line?)?;
        let answer = match when.times(after_ms, count) {
            Ok(times) => serde_json::to_string(&times)?,
            Err(why) => serde_json::to_string(&why)?,
        };
        writeln!(out, "{answer}")?;
    }
    Ok(())
}
