//! Stores the result of `PFCOUNT` in its HyperLogLog, as Redis does.
//!
//! The count is only a cache, so `PFCOUNT` remains a read. This write follows it, and no failure of it reaches the client.

use super::CommandEngine;
use crate::budget::MemoryMeter;
use crate::command_table::{CommandEffect, CommandSpec};
use crate::head::{KeyHeadRecord, StringOrCollection};
use crate::hyperloglog::{cache_count, has_stale_count};
use crate::outage::STALL_TIME;
use crate::read_cache::ReadCache;
use crate::reply::Reply;
use crate::store::within;
use crate::unit::{AtomicCommandBatch, ValidatedCommand};

static CACHE_COUNT: CommandSpec = CommandSpec {
    name: "pfcache",
    arity: 2,
    effect: CommandEffect::Writes,
    keys: (1, 1, 1),
    run: cache_count,
};

/// Whether `command` is a `PFCOUNT` of one key that has found no valid count there.
pub(super) fn has_missed_count(command: &ValidatedCommand, reply: &Reply, known: &ReadCache) -> bool {
    let ("pfcount", [_], Reply::Integer(_)) = (command.spec.name, command.arguments(), reply) else {
        return false;
    };
    let mut heads =
        command.named_heads().filter_map(|at| KeyHeadRecord::decode(&known.cached_value(&at)??.bytes));
    heads.any(|head| matches!(head.value, StringOrCollection::Text(text) if has_stale_count(&text)))
}

impl CommandEngine {
    pub(super) async fn store_count(&self, pfcount: &ValidatedCommand) {
        let write = ValidatedCommand { spec: &CACHE_COUNT, ..pfcount.clone() };
        let unit = AtomicCommandBatch {
            meter: MemoryMeter::for_read(),
            ..AtomicCommandBatch::new(vec![write], Vec::new())
        };
        let outcome = within(STALL_TIME, self.execute_in_lane(None, unit)).await;
        if !matches!(&outcome, Ok(Some(replies)) if *replies == [Reply::OK]) {
            tracing::debug!(?outcome, "cannot cache the count of a HyperLogLog");
        }
    }
}
