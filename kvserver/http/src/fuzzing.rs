//! Drives the front end with arbitrary bytes. A task's panic does not reach the caller, who must watch for it.

pub mod controller;
pub mod http;
