//! Derives a route's documentation from the signature of its axum handler: parameters and body from the extractors, the response
//! from the return type.

use crate::doc::{BodyContentDoc, RouteDoc};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::{NoContent, Response, Sse};
use schemars::JsonSchema;

/// A function whose arguments `A` are all [`DocumentedInput`]s, and whose future returns a [`DocumentedOutput`].
pub trait DocumentedHandler<A> {
    /// The output of the handler's future.
    type Output: DocumentedOutput;

    /// Documents the parameters and body that the arguments extract.
    fn document_arguments(doc: RouteDoc) -> RouteDoc;
}

/// An extractor that documents what it reads from a request.
pub trait DocumentedInput {
    /// Adds its parameters or its body; by default it has neither.
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc
    }
}

/// A handler's return type that documents its successful response.
pub trait DocumentedOutput {
    /// The response's status.
    const STATUS: u16 = 200;
    /// The response's body.
    const BODY: ResponseBodyDoc;
}

/// The response body that a return type declares.
#[derive(Clone, Copy, Debug)]
pub enum ResponseBodyDoc {
    /// There is none.
    Empty,
    /// It has this media type and schema.
    Known(BodyContentDoc),
    /// The type does not declare its body.
    Unknown,
}

macro_rules! documented_handler {
    ($($argument:ident),*) => {
        impl<F, R, $($argument: DocumentedInput),*> DocumentedHandler<($($argument,)*)> for F
        where
            F: FnOnce($($argument),*) -> R,
            R: Future<Output: DocumentedOutput>,
        {
            type Output = R::Output;

            fn document_arguments(doc: RouteDoc) -> RouteDoc {
                $(let doc = $argument::document_input(doc);)*
                doc
            }
        }
    };
}

documented_handler!();
documented_handler!(A);
documented_handler!(A, B);
documented_handler!(A, B, C);
documented_handler!(A, B, C, D);
documented_handler!(A, B, C, D, E);
documented_handler!(A, B, C, D, E, G);

impl<T> DocumentedInput for State<T> {}
impl<T> DocumentedInput for Extension<T> {}
impl DocumentedInput for HeaderMap {}
impl DocumentedInput for Uri {}

impl<T: JsonSchema> DocumentedInput for Path<T> {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_path_type::<T>()
    }
}

impl<T: JsonSchema> DocumentedInput for Query<T> {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_query_type::<T>()
    }
}

impl<T: JsonSchema> DocumentedInput for Json<T> {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_required_body(BodyContentDoc::json_request_body::<T>())
    }
}

impl DocumentedInput for Bytes {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_optional_body(BodyContentDoc::BYTES)
    }
}

/// As bytes, because openapi-python-client skips an operation whose body is `text/plain`.
impl DocumentedInput for String {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        Bytes::document_input(doc)
    }
}

impl<T: DocumentedOutput, E> DocumentedOutput for Result<T, E> {
    const STATUS: u16 = T::STATUS;
    const BODY: ResponseBodyDoc = T::BODY;
}

/// A response with headers.
impl<H, T: DocumentedOutput, const N: usize> DocumentedOutput for ([H; N], T) {
    const STATUS: u16 = T::STATUS;
    const BODY: ResponseBodyDoc = T::BODY;
}

impl DocumentedOutput for () {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Empty;
}

impl DocumentedOutput for NoContent {
    const STATUS: u16 = 204;
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Empty;
}

impl<T: JsonSchema> DocumentedOutput for Json<T> {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Known(BodyContentDoc::json_response_body::<T>());
}

impl DocumentedOutput for String {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Known(BodyContentDoc::TEXT);
}

impl DocumentedOutput for Bytes {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Known(BodyContentDoc::BYTES);
}

impl<S> DocumentedOutput for Sse<S> {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Known(BodyContentDoc::text("text/event-stream"));
}

impl DocumentedOutput for Response {
    const BODY: ResponseBodyDoc = ResponseBodyDoc::Unknown;
}
