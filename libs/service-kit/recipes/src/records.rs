//! Reading and writing the JSON records in which services keep their state.

use client::{Client, Code, Consistency, Error, Range, Record};
use serde::{Deserialize, Serialize};

/// All records whose keys start with `prefix`; none if the client's space does not exist yet.
///
/// # Errors
/// As [`Client::scan`].
pub async fn scan_prefix(client: &Client, prefix: &str) -> Result<Vec<Record>, Error> {
    missing_space_as_empty(client.scan(Range::prefix(prefix)).collect(usize::MAX).await)
}

/// Treats a space that does not exist yet as an empty one: its error becomes `None`, an empty list or `()`.
///
/// # Errors
/// Any other error of `result`.
pub fn missing_space_as_empty<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(T::default()),
        result => result,
    }
}

/// Encodes a record.
///
/// # Panics
/// If JSON cannot represent its type, such as a map whose keys are structs.
pub fn to_json(record: &impl Serialize) -> String {
    serde_json::to_string(record).expect("a record's type can be represented as JSON")
}

/// Decodes a record; `None` if another program has written something else to its key.
pub fn from_json<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}

/// The error for invalid input: nothing was written, and a retry fails again.
pub fn bad_request(message: String) -> Error {
    Error::Rejected { code: Code::BadRequest, message }
}

/// The same client with linearizable reads.
pub(crate) fn linearizable_client(client: &Client) -> Client {
    client.with_consistency(Consistency::Linearizable)
}
