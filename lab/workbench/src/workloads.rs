//! The workloads, in the order in which a student meets them.

mod counter;
mod echo;
mod final_reads;
mod kafka;
mod lin_kv;
mod raft;
mod set;
#[cfg(test)]
mod simulation;
mod txn;
mod unique_ids;

use crate::workload::WorkloadDefinition;

/// Every subcommand of `flotilla lab test`.
pub(crate) const WORKLOADS: &[WorkloadDefinition] = &[
    echo::DEFINITION,
    unique_ids::DEFINITION,
    set::BROADCAST,
    set::G_SET,
    counter::G_COUNTER,
    counter::PN_COUNTER,
    kafka::DEFINITION,
    txn::REGISTERS,
    txn::LISTS,
    raft::ELECTION,
    raft::LOG,
    raft::PERSISTENCE,
    raft::COMPACTION,
    raft::KEY_VALUE,
    lin_kv::DEFINITION,
];
