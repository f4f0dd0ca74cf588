//! Reports a refusal by this node to code that expects the errors of a client.

/// `error`, such as a [`MemoryError`](access::MemoryError), as the rejection of a request that had no effect.
pub fn client_rejection(error: impl Into<proto::Error>) -> client::Error {
    let proto::Error { code, message, .. } = error.into();
    client::Error::Rejected { code, message }
}
