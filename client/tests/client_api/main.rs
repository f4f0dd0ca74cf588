//! The client against a simulated cluster: one process, a paused clock, a seeded network that loses, repeats and
//! reorders, and a model of the server's session rules that counts what takes effect.

mod deadlines;
mod exactly_once;
mod gathering;
mod hangs;
mod http;
mod isolation;
mod looks;
mod routing;
mod scans;
mod shared_writes;
mod sync_futures;
mod traces;

use fake_cluster::{machine, network};
