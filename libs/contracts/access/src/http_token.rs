//! Extracts the token from an HTTP request.

/// The cookie in which the console stores the token.
pub const COOKIE: &str = "flotilla_token";

/// Returns the request's bearer token, or the token in the [`COOKIE`]. `header` looks up a header by name.
pub fn token_from_headers<'a>(header: impl Fn(&'static str) -> Option<&'a [u8]>) -> Option<&'a str> {
    let text = |name| std::str::from_utf8(header(name)?).ok();
    if let Some(authorization) = text("authorization") {
        // Another scheme, or none, is rejected as an invalid token.
        let (scheme, token) = authorization.split_once(' ').unwrap_or(("", authorization));
        return Some(if scheme.eq_ignore_ascii_case("bearer") { token.trim() } else { "" });
    }
    let mut cookies = text("cookie")?.split(';').filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(name, token)| *name == COOKIE && !token.is_empty()).map(|(_, token)| token)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header takes precedence over the cookie, and a malformed header never counts as absent.
    #[test]
    fn tokens_are_found() {
        for (authorization, cookie, expected) in [
            (None, None, None),
            (Some("Bearer t"), None, Some("t")),
            (Some("bearer  t "), Some("flotilla_token=c"), Some("t")),
            (Some("Basic dDp0"), Some("flotilla_token=c"), Some("")),
            (Some("t"), None, Some("")),
            (None, Some("a=b; flotilla_token=c; d"), Some("c")),
            (None, Some("xflotilla_token=c"), None),
            (None, Some("flotilla_token="), None),
        ] {
            let header = |name| if name == "cookie" { cookie } else { authorization }.map(str::as_bytes);
            assert_eq!(token_from_headers(header), expected, "{authorization:?} {cookie:?}");
        }
    }
}
