//! Which headers a proxy forwards, for HTTP/1 and HTTP/2 alike.
//!
//! Headers that frame a message or describe the connection are never copied: the proxy writes them from what it parsed.
//! Names are compared the way CGI, WSGI and PHP map them to variables, where `X_Forwarded_For` and `X.Forwarded.For` both become
//! `HTTP_X_FORWARDED_FOR`.

use httparse::Header;

/// The chain of client addresses, to which each proxy appends its peer.
pub const FORWARDED_FOR: &str = "x-forwarded-for";

/// Headers that apply to one connection.
const HOP_BY_HOP: [&str; 7] =
    ["connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"];

/// Decides which headers or trailers of one message are copied to the next hop.
#[derive(Debug, Default)]
pub struct HeaderFilter<'a> {
    /// The names that the message's `Connection` headers list.
    connection_options: Vec<&'a [u8]>,
}

impl<'a> HeaderFilter<'a> {
    /// The filter for a message with these headers.
    pub fn new(headers: &[Header<'a>]) -> Self {
        let connection = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("connection"));
        Self { connection_options: connection.flat_map(|header| split_header_list(header.value)).collect() }
    }

    /// Whether a header of a response is copied.
    pub fn is_end_to_end(&self, name: &str) -> bool {
        let is_same = |dropped: &[u8]| is_same_cgi_variable(name.as_bytes(), dropped);
        !(is_same(b"content-length")
            || HOP_BY_HOP.iter().any(|dropped| is_same(dropped.as_bytes()))
            || self.connection_options.iter().any(|dropped| is_same(dropped)))
    }

    /// Whether a header of a request is copied. `is_trusted` says that the client is a proxy that the configuration trusts.
    ///
    /// `Connection` has no effect on forwarding headers, or a client could have one proxy remove what another has set. Other
    /// spellings are dropped from a trusted proxy too, which may have passed them on from its own client.
    pub fn should_forward(&self, name: &str, is_trusted: bool) -> bool {
        if is_forwarding_header(name.as_bytes()) {
            let is_standard_spelling = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            return is_trusted && is_standard_spelling && !name.eq_ignore_ascii_case(FORWARDED_FOR);
        }
        self.is_end_to_end(name) && !name.eq_ignore_ascii_case("host") && !name.eq_ignore_ascii_case("expect")
    }
}

/// Whether a header applies to one connection. `Connection` can name more such headers.
pub fn is_hop_by_hop(name: &str) -> bool {
    HOP_BY_HOP.iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// The items of a comma-separated header value.
pub fn split_header_list(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn is_forwarding_header(name: &[u8]) -> bool {
    const PREFIX: &[u8] = b"x-forwarded-";
    name.eq_ignore_ascii_case(b"forwarded")
        || name.get(..PREFIX.len()).is_some_and(|start| is_same_cgi_variable(start, PREFIX))
}

/// Whether a CGI gateway may map both names to one variable. Some replace every character but letters and digits by `_`.
fn is_same_cgi_variable(one: &[u8], other: &[u8]) -> bool {
    let mapped = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
    one.len() == other.len() && one.iter().map(mapped).eq(other.iter().map(mapped))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No spelling of a header that the proxy sets or removes is copied, except the standard one from a trusted proxy.
    #[test]
    fn other_spellings_are_dropped() {
        let filter =
            HeaderFilter::new(&[Header { name: "Connection", value: b"X-Private, x-forwarded-proto" }]);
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
                (filter.should_forward(name, false), filter.should_forward(name, true)),
                (from_client, from_proxy),
                "{name}"
            );
        }
    }
}
