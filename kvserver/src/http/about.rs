//! What an endpoint takes and answers, in words and schemas. `/openapi.json` is made of it, and the query and body of a
//! request are held to it: what is not told here is refused.

use crate::http::schemas::{SchemaDirection, Schemas};
use schemars::JsonSchema;
use serde_json::{Value, json};

/// All that is told of an endpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct About {
    /// By which clients call it that are made from the page.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    /// What the summary leaves open; may be empty.
    pub(crate) details: &'static str,
    pub(crate) takes: &'static [Parameter],
    pub(crate) body: Option<Body>,
    /// What it answers to a request that was carried out.
    pub(crate) answers: &'static [Status],
    /// How it refuses, in groups: many endpoints share some.
    pub(crate) refuses: &'static [&'static [Status]],
}

impl About {
    /// Where nothing is told: for others to begin with.
    pub(crate) const NOTHING: Self =
        Self { id: "", summary: "", details: "", takes: &[], body: None, answers: &[], refuses: &[] };
}

/// Where a parameter stands in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Path,
    Query,
    Header,
}

/// A parameter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) place: Place,
    pub(crate) says: &'static str,
    pub(crate) schema: fn() -> Value,
    /// What it may look like, with a name for it.
    pub(crate) example: Option<(&'static str, &'static str)>,
    /// Its name among the page's parts where several endpoints take it.
    pub(crate) part: Option<&'static str>,
    /// Whether generated clients must send it; those of the path always are.
    pub(crate) is_required: bool,
}

impl Parameter {
    pub(crate) const fn path(name: &'static str, says: &'static str, schema: fn() -> Value) -> Self {
        Self { name, place: Place::Path, says, schema, example: None, part: None, is_required: true }
    }

    pub(crate) const fn query(name: &'static str, says: &'static str, schema: fn() -> Value) -> Self {
        Self { name, place: Place::Query, says, schema, example: None, part: None, is_required: false }
    }

    pub(crate) const fn header(name: &'static str, says: &'static str, schema: fn() -> Value) -> Self {
        Self { name, place: Place::Header, says, schema, example: None, part: None, is_required: false }
    }

    /// The same, as a part of the page.
    pub(crate) const fn shared(self, part: &'static str) -> Self {
        Self { part: Some(part), ..self }
    }
}

/// A request's body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Body {
    pub(crate) is_required: bool,
    pub(crate) contents: &'static [Content],
}

/// A content type, and what is in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content {
    pub(crate) kind: &'static str,
    pub(crate) schema: fn(&mut Schemas) -> Value,
}

impl Content {
    /// Any bytes. Generators know no other content type for them.
    pub(crate) const BYTES: Self =
        Self { kind: "application/octet-stream", schema: |_| json!({"type": "string", "format": "binary"}) };

    pub(crate) const TEXT: Self = Self { kind: "text/plain", schema: |_| json!({"type": "string"}) };

    /// The JSON of a `T` that is taken.
    pub(crate) const fn taken<T: JsonSchema>() -> Self {
        Self { kind: "application/json", schema: |schemas| schemas.refer::<T>(SchemaDirection::Request) }
    }

    /// The JSON of a `T` that is given.
    pub(crate) const fn given<T: JsonSchema>() -> Self {
        Self { kind: "application/json", schema: |schemas| schemas.refer::<T>(SchemaDirection::Response) }
    }
}

/// A status that is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    pub(crate) code: u16,
    pub(crate) says: &'static str,
    /// Beside those that every answer has.
    pub(crate) headers: &'static [Header],
    pub(crate) contents: &'static [Content],
    /// Its name among the page's parts where several endpoints answer it.
    pub(crate) part: Option<&'static str>,
}

impl Status {
    /// An answer without a body.
    pub(crate) const fn new(code: u16, says: &'static str, headers: &'static [Header]) -> Self {
        Self { code, says, headers, contents: &[], part: None }
    }

    /// The same with a body.
    pub(crate) const fn with(self, contents: &'static [Content]) -> Self {
        Self { contents, ..self }
    }
}

/// A header of an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) name: &'static str,
    /// Its name among the page's parts.
    pub(crate) part: &'static str,
    pub(crate) says: &'static str,
    pub(crate) schema: fn() -> Value,
}
