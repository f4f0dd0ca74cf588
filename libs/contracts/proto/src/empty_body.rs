//! The only bodies that an HTTP route accepts if it reads none. The store's routes and the services' share this rule.

/// The longest body that counts as empty, in bytes.
pub const EMPTY_BODY_BYTES_MAX: usize = 64;

/// Whether `body` is blank, or the `{}` or `null` that JSON clients send in place of no body.
pub fn is_empty_body(body: &[u8]) -> bool {
    body.len() <= EMPTY_BODY_BYTES_MAX
        && match body.trim_ascii() {
            [] | b"null" => true,
            [b'{', inner @ .., b'}'] => inner.trim_ascii().is_empty(),
            _ => false,
        }
}
