//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `MalformedChunksError`"]
pub use crate::MalformedChunksError as Broken;
#[deprecated = "use `WireSegmentLength`"]
pub use crate::WireSegmentLength as Piece;

#[deprecated = "use `BodyDecoder`"]
pub type Body = crate::BodyDecoder;
#[deprecated = "use `BufferedStream`"]
pub type Wire<S> = crate::BufferedStream<S>;
#[deprecated = "use `HeaderSlots`"]
pub type Slots<'b> = crate::HeaderSlots<'b>;
#[deprecated = "use `HttpRejection`"]
pub type Refusal = crate::HttpRejection;

#[deprecated = "use `empty_header_slots`"]
pub fn slots<'b>() -> crate::HeaderSlots<'b> {
    crate::empty_header_slots()
}

#[deprecated = "use `strip_port`"]
pub fn name_of(host: &str) -> &str {
    crate::strip_port(host)
}
