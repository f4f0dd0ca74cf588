//! Clients that coordinate through transactions, leases, sequences and watches. Each checks its replies and reports those that
//! are impossible under any fault. They run on simulated clusters and on real processes alike.
//!
//! | Who | What must hold |
//! |---|---|
//! | [`Bank`] | money is moved, never made or lost: each audit sees all of it |
//! | [`Ledger`] | every acknowledged item stays, unless a command has named its loss |
//! | [`Lists`] | there is an order of all transactions that explains what each has read |
//! | [`Holders`] | only a lock's holder increments the counter, however long it sleeps |
//! | [`Numbers`] | numbers come in the order of the writes, without a gap |
//! | [`ReadYourWrites`] | a client sees what it has written, whichever replica it reads from |
//! | [`Watchers`] | every change arrives once and in order |

mod bank;
mod ground;
mod holders;
mod ledger;
mod lists;
mod numbers;
mod read_your_writes;
mod watchers;

pub use bank::Bank;
pub use ground::{Ground, Promise};
pub use holders::Holders;
pub use ledger::Ledger;
pub use lists::Lists;
pub use numbers::Numbers;
pub use read_your_writes::ReadYourWrites;
pub use watchers::Watchers;
