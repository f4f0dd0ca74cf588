//! Moves of shards on three nodes, while clients append and nodes die. A move can be held at each of its steps.

mod aborted_copies;
mod batches;
mod clients;
mod control;
mod crashes;
mod following;
mod notifications;
mod pause;
mod resumption;
mod sentinel;
mod space;
mod spaces;
mod world;
