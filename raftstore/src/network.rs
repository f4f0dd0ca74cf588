//! Byte streams between nodes: TCP in production, memory in a simulation.
//!
//! Owns only the two traits and the names of their implementations. [`crate::transport`] defines what they carry (frames,
//! lanes, calls). TLS will wrap the streams that an implementation returns, transparently to the layers above.

mod pipe;
mod simulated;
mod stream;
mod tcp;

pub use simulated::{LinkConfig, LinkCounters, SimulatedNetwork, WriteObserver};
pub use stream::{Listener, Network, Stream};
pub use tcp::TcpNetwork;
