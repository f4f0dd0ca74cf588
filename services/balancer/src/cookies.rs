//! What browsers say at every port of a host, to whomever listens there. The token by which the console knows them is among it,
//! and is for nodes alone: programs would be given all that it allows.

use service_host::COOKIE;
use std::borrow::Cow;

/// A line of cookies as programs are told it, without the console's; `None` where that was the only one.
pub(crate) fn handed_on(cookies: &[u8]) -> Option<Cow<'_, [u8]>> {
    let is_other = |cookie: &&[u8]| {
        let name = cookie.split(|byte| *byte == b'=').next().unwrap_or_default();
        name.trim_ascii() != COOKIE.as_bytes()
    };
    let all = || cookies.split(|byte| *byte == b';');
    if all().all(|cookie| is_other(&cookie)) {
        return Some(Cow::Borrowed(cookies));
    }
    let others = all().filter(is_other).collect::<Vec<_>>().join(&b';');
    let others = others.trim_ascii_start();
    (!others.is_empty()).then(|| Cow::Owned(others.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs never see the console's token, and all other cookies as the browser has said them.
    #[test]
    fn the_token_is_for_nodes_alone() {
        for (said, told) in [
            ("a=b;  c=\"d e\" ;x", Some("a=b;  c=\"d e\" ;x")),
            ("", Some("")),
            ("xflotilla_token=1; flotilla_tokens=2", Some("xflotilla_token=1; flotilla_tokens=2")),
            ("flotilla_token=fl_a_0", None),
            ("a=b; flotilla_token=fl_a_0", Some("a=b")),
            ("flotilla_token=fl_a_0; a=b;c", Some("a=b;c")),
            ("a=b; flotilla_token=fl_a_0; c=d=e", Some("a=b; c=d=e")),
            ("flotilla_token=1; a=b; flotilla_token =2;flotilla_token", Some("a=b")),
        ] {
            assert_eq!(handed_on(said.as_bytes()).as_deref(), told.map(str::as_bytes), "{said}");
        }
    }
}
