//! Which headers the balancer forwards, for HTTP/1 and HTTP/2 alike.
//!
//! Headers that frame a message or describe the connection are never copied: the balancer writes them from what it parsed.
//! Names are compared the way CGI, WSGI and PHP map them to variables, where `X_Forwarded_For` and `X.Forwarded.For` both become
//! `HTTP_X_FORWARDED_FOR`.

/// The chain of client addresses, to which each proxy appends its peer.
pub(crate) const FORWARDED_FOR: &str = "x-forwarded-for";

/// The scheme that the client used.
pub(crate) const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// The host that the client asked for.
pub(crate) const FORWARDED_HOST: &str = "x-forwarded-host";

/// Headers that apply to one connection or say where a body ends.
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Decides which headers or trailers of one message are copied to the next hop.
#[derive(Debug, Default)]
pub(crate) struct HeaderFilter<'a> {
    /// The names that the message's `Connection` headers list.
    connection_options: Vec<&'a [u8]>,
}

impl<'a> HeaderFilter<'a> {
    /// The filter for a message with these values of `Connection`.
    pub(crate) fn new(connection: impl Iterator<Item = &'a [u8]>) -> Self {
        Self { connection_options: connection.flat_map(list_items).collect() }
    }

    /// Whether a header of a response is copied.
    pub(crate) fn is_end_to_end(&self, name: &str) -> bool {
        let mut dropped =
            HOP_BY_HOP.iter().map(|name| name.as_bytes()).chain(self.connection_options.iter().copied());
        !dropped.any(|dropped| is_same_variable(name.as_bytes(), dropped))
    }

    /// Whether a header of a request is copied. `is_trusted` says that the client is a proxy that the configuration trusts.
    ///
    /// `Connection` has no effect on forwarding headers, or a client could have one proxy remove what another has set. Other
    /// spellings are dropped from a trusted proxy too, which may have passed them on from its own client.
    pub(crate) fn forwards(&self, name: &str, is_trusted: bool) -> bool {
        if is_forwarding_header(name.as_bytes()) {
            let is_standard_spelling = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            return is_trusted && is_standard_spelling && !name.eq_ignore_ascii_case(FORWARDED_FOR);
        }
        self.is_end_to_end(name) && !name.eq_ignore_ascii_case("host") && !name.eq_ignore_ascii_case("expect")
    }
}

/// Whether an HTTP/1 backend connection must end after this request.
///
/// Many servers read a body only for methods that usually have one, and would parse it as the next request. Others answer `HEAD`
/// with a body, which the balancer would parse as the next response.
pub(crate) fn needs_own_connection(method: &str, has_body: bool) -> bool {
    method == "HEAD" || (has_body && !matches!(method, "POST" | "PUT" | "PATCH"))
}

/// The items of a comma-separated header value.
pub(crate) fn list_items(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn is_forwarding_header(name: &[u8]) -> bool {
    const PREFIX: &[u8] = b"x-forwarded-";
    name.eq_ignore_ascii_case(b"forwarded")
        || name.get(..PREFIX.len()).is_some_and(|start| is_same_variable(start, PREFIX))
}

/// Whether a CGI gateway may map both names to one variable. Some replace every character but letters and digits by `_`.
fn is_same_variable(one: &[u8], other: &[u8]) -> bool {
    let mapped = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
    one.len() == other.len() && one.iter().map(mapped).eq(other.iter().map(mapped))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No spelling of a header that the balancer sets or removes is copied, except the standard one from a trusted proxy.
    #[test]
    fn other_spellings_are_dropped() {
        let filter = HeaderFilter::new([&b"X-Private, x-forwarded-proto"[..]].into_iter());
        for (name, from_client, from_proxy) in [
            ("X-Forwarded-For", false, false),
            ("X_Forwarded_For", false, false),
            ("x.forwarded~for", false, false),
            ("X-Forwarded_Proto", false, false),
            ("X_FORWARDED_PORT", false, false),
            ("Content_Length", false, false),
            ("Transfer.Encoding", false, false),
            ("x-private", false, false),
            ("X_Private", false, false),
            ("X-Forwarded-Proto", false, true),
            ("X-Forwarded-Port", false, true),
            ("Forwarded", false, true),
            ("X_Request_Id", true, true),
            ("X-Forwarder", true, true),
        ] {
            assert_eq!(
                (filter.forwards(name, false), filter.forwards(name, true)),
                (from_client, from_proxy),
                "{name}"
            );
        }
    }
}
