//! Forwards a request to an upstream server and its response to the client. The balancer and the web server both use this.
//!
//! ```text
//!   client ──▶ BodySource ──▶ RequestBodyForwarder ──▶ BodySink ────▶ upstream
//!   client ◀── Responder ◀─── ResponseForwarder ◀───── BodySource ◀── upstream
//!                             one ProxyExchange runs both at the same time
//! ```
//! The caller chooses the upstream, connects to it, and answers in its place after a failure. The proxy writes all framing
//! itself, so the next hop finds the end of a body where the proxy found it.

mod download;
mod error;
mod exchange;
mod http1_stream;
mod progress;
mod request;
mod response;
mod stream;
#[cfg(test)]
mod tests;
mod upload;

pub use download::ResponseForwarder;
pub use error::{ExchangeError, RequestDeliveryState, protocol_error};
pub use exchange::{ProxyExchange, run_duplex};
pub use http1_stream::{Http1BodyReader, Http1Responder};
pub use progress::LastUploadActivity;
pub use request::{ProxyOptions, ProxyRequest, UpstreamConnectionMode};
pub use response::ClientCapabilities;
pub use stream::{BodyPart, BodySink, BodySource, Responder};
pub use upload::RequestBodyForwarder;
