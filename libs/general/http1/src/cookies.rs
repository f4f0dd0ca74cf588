//! Removes cookies from a request that is forwarded.

use std::borrow::Cow;

/// The name in `name=value`, which may be a value of `Set-Cookie`.
pub fn cookie_name(cookie: &[u8]) -> &[u8] {
    cookie.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii()
}

/// A value of `Cookie` with only the cookies that `keep` accepts; `None` if it rejects all.
pub fn retain_cookies(line: &[u8], keep: impl Fn(&[u8]) -> bool) -> Option<Cow<'_, [u8]>> {
    let cookies = || line.split(|byte| *byte == b';');
    if cookies().all(&keep) {
        return Some(Cow::Borrowed(line));
    }
    let kept = cookies().filter(|cookie| keep(cookie)).collect::<Vec<_>>().join(&b';');
    let kept = kept.trim_ascii_start();
    (!kept.is_empty()).then(|| Cow::Owned(kept.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the cookie with the exact name is removed; the others stay as the browser sent them.
    #[test]
    fn one_cookie_is_removed() {
        for (sent, expected) in [
            ("a=b;  c=\"d e\" ;x", Some("a=b;  c=\"d e\" ;x")),
            ("", Some("")),
            ("xflotilla_token=1; flotilla_tokens=2", Some("xflotilla_token=1; flotilla_tokens=2")),
            ("flotilla_token=fl_a_0", None),
            ("a=b; flotilla_token=fl_a_0", Some("a=b")),
            ("flotilla_token=fl_a_0; a=b;c", Some("a=b;c")),
            ("a=b; flotilla_token=fl_a_0; c=d=e", Some("a=b; c=d=e")),
            ("flotilla_token=1; a=b; flotilla_token =2;flotilla_token", Some("a=b")),
        ] {
            let kept = retain_cookies(sent.as_bytes(), |cookie| cookie_name(cookie) != b"flotilla_token");
            assert_eq!(kept.as_deref(), expected.map(str::as_bytes), "{sent}");
        }
    }
}
