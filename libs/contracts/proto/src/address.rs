//! The address format: `host:port`, with an IPv6 host in brackets.

/// Splits `host:port` into host and port, and strips the brackets from an IPv6 host. `None` if the format is different. The
/// host name is not validated.
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let port = if is_number { port.parse().ok()? } else { return None };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_bare = bare.is_none() && host.contains([':', '[', ']']);
    let host = bare.unwrap_or(host);
    let is_name = !host.is_empty() && !host.contains(['/', '?', '#', '@', ' ']);
    (is_name && !is_bare).then_some((host, port))
}

/// `host:port` from `host:port` or `http://host:port`, also with `https`, with or without a slash at the end.
///
/// # Errors
/// A message for the user if `text` has another form.
pub fn strip_url_scheme(text: &str) -> Result<String, String> {
    let text = text.trim();
    let bare = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let bare = bare.strip_suffix('/').unwrap_or(bare);
    split_address(bare).map(|_| bare.to_owned()).ok_or_else(|| format!("expected host:port: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names and numbers of hosts are taken as they are; whatever is not exactly a host and a port is refused.
    #[test]
    fn addresses() {
        assert_eq!(split_address("db.example:7101"), Some(("db.example", 7101)));
        assert_eq!(split_address("127.0.0.1:0"), Some(("127.0.0.1", 0)));
        assert_eq!(split_address("[::1]:7101"), Some(("::1", 7101)));
        for bad in [
            "",
            ":",
            "localhost",
            ":80",
            "h:",
            "h:port",
            "h:+1",
            "h:65536",
            "::1:80",
            "[::1:80",
            "[]:80",
            "u@h:1",
            "http://h:1",
            "h/p:1",
            "h:1/p",
            "h h:1",
            "h?:1",
        ] {
            assert_eq!(split_address(bad), None, "{bad}");
        }
    }

    /// Seeds may be given as addresses or as plain HTTP URLs, nothing else.
    #[test]
    fn bare_addresses() {
        assert_eq!(strip_url_scheme("http://127.0.0.1:7101/").as_deref(), Ok("127.0.0.1:7101"));
        assert_eq!(strip_url_scheme("[::1]:7101").as_deref(), Ok("[::1]:7101"));
        for bad in ["", "localhost", ":80", "h:port", "http://h:1/path", "u@h:1"] {
            assert!(strip_url_scheme(bad).is_err(), "{bad}");
        }
    }
}
