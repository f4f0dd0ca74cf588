//! Go's `text/template` with the data and functions that Prometheus gives to the labels and annotations of alerts.
//!
//! ```text
//!  text ─► lexer ─► parser ─► Template ─► executor ─► text
//!                                            └─ builtins (Go's functions), functions (Prometheus'), printf, time
//! ```
//! The language has loops and recursion, so an expansion counts **steps** and fails when it has used its share. A function costs
//! steps in proportion to the size of its arguments. The crate does no I/O: its caller answers `query`.
//!
//! ```
//! use service_series::Labels;
//! use service_templates::{Expander, Template};
//! let template = Template::parse("{{ $labels.host | toUpper }} has {{ $value | humanize1024 }}B left")?;
//! let mut no_queries = |_: &str| Err("no data".to_owned());
//! let mut expander = Expander::new(Labels::default(), "", 0, &mut no_queries);
//! assert_eq!(expander.expand(&template, &Labels::from_pairs([("host", "db")]), 1536.0)?, "DB has 1.5kiB left");
//! # Ok::<(), String>(())
//! ```
//!
//! # What is missing
//! Complex numbers, `call`, `tmpl` (which only Prometheus' consoles have), time zones, and the rarer methods of times. Unlike in Go,
//! integers and floats can be compared with each other.

mod builtins;
mod executor;
mod functions;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod lexer;
mod parser;
mod printf;
#[cfg(test)]
mod tests;
mod time;
mod value;

pub use executor::OUTPUT_BYTES_MAX;
pub use functions::{Expander, graph_link};
pub use parser::Template;
pub use value::Samples;
