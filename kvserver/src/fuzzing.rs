//! Drives the front end and the state machine with arbitrary bytes. A task's panic does not reach the caller, who must watch for it.

pub use kvserver_http::fuzzing::{controller, http};
pub use kvserver_machine::fuzzing::{agreements, machine};
