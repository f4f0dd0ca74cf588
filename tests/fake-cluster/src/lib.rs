//! A cluster without nodes, behind the client's transport.

#![expect(missing_docs, reason = "only tests use it")]

pub mod machine;
pub mod network;
