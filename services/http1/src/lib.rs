//! HTTP/1.1 as it stands on the wire, for services that answer or hand on many requests at little cost.
//!
//! Where two readers could take the same bytes for different messages, somebody smuggles requests past one of them. So what
//! [RFC 9112](https://www.rfc-editor.org/rfc/rfc9112) lets a reader forgive is refused here: two lengths, a length beside chunks,
//! codings that nobody knows, chunks with line ends of their own.
//!
//! ```text
//!   bytes ──▶ Wire ──▶ Request or Response, with the Framing of what follows ──▶ Body: which bytes still belong to it
//! ```
//! Nothing is copied out of the buffer until somebody wants to keep it. A proxy, which writes every head anew, may use the more
//! tolerant [`Request::read_as_proxy`] and [`Response::read_as_proxy`].

mod body;
mod head;
mod proxied;
mod wire;

pub use body::{Body, Broken, Piece};
pub use head::{
    Framing, HEAD_BYTES_MAX, Header, Refusal, Request, Response, Slots, is_hop_by_hop, is_host, name_of,
    slots,
};
pub use wire::{HEAD_TIME, Wire};
