//! The table of the APIs that the broker answers. ApiVersions reports this table.

use crate::codec::{DecodeError, Decoder, Encoder, Wire};
use crate::context::RequestContext;
use futures_util::future::BoxFuture;
use std::ops::RangeInclusive;

/// A row of [`APIS`].
pub(crate) struct Api {
    pub(crate) key: i16,
    pub(crate) versions: RangeInclusive<i16>,
    pub(crate) first_flexible_version: i16,
    pub(crate) decode: fn(&mut Decoder) -> Result<Request, DecodeError>,
}

/// A decoded request.
pub(crate) enum Request {
    /// A request that runs alone, after all earlier ones of its connection.
    Serial(Handler),
}

/// A handler with its request. It appends the response's body to the encoder.
pub(crate) type Handler = Box<dyn FnOnce(RequestContext, Encoder) -> BoxFuture<'static, Encoder> + Send>;

/// For APIs that have no flexible version.
const NEVER: i16 = i16::MAX;

/// A row: key, versions, first flexible version, and an `async fn(&RequestContext, SomeRequest) -> SomeResponse`.
macro_rules! api {
    ($key:literal, $versions:expr, $flexible:expr, $handler:path) => {
        api!($key, $versions, $flexible, |request| {
            Request::Serial(Box::new(move |context, mut encoder| {
                Box::pin(async move {
                    $handler(&context, request).await.encode(&mut encoder);
                    encoder
                })
            }))
        })
    };
    ($key:literal, $versions:expr, $flexible:expr, |$request:ident| $wrapped:expr) => {
        Api {
            key: $key,
            versions: $versions,
            first_flexible_version: $flexible,
            decode: |decoder| Wire::decode(decoder).map(|$request| $wrapped),
        }
    };
}

/// Every API, by key.
pub(crate) static APIS: &[Api] = &[
    // Rows look like: api!(11, 0..=7, 6, crate::group_api::join_group),
];
