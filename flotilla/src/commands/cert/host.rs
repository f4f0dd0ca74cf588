//! Parses a certificate's hosts. Clients match the exact host they connect to, so a value that can never match is rejected.

use std::net::{IpAddr, Ipv6Addr};

/// Maximum lengths of a DNS name and of a label.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// The address or name in the form that certificates use.
///
/// # Errors
/// Says why the host is invalid.
pub(crate) fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim();
    let refused = |why: &str| Err(format!("{why}: {host}"));
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if let Some(address) = inner.and_then(|inner| inner.parse::<Ipv6Addr>().ok()) {
        return Ok(address.to_string());
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if host.is_empty() {
        return Err("a host is missing: check for an extra comma".to_owned());
    }
    if host.contains('/') {
        return refused("expected a host, not a URL");
    }
    if let Some((name, port)) = host.rsplit_once(':')
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && (!name.contains(':') || name.ends_with(']'))
    {
        return refused("a certificate is for a host at all its ports: leave the port out");
    }
    if host.contains([':', '[', ']']) {
        return refused("this is not a valid IPv6 address");
    }
    let last = host.rsplit('.').next().unwrap_or(host);
    if !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()) {
        return refused("this is not a valid IPv4 address, and a host name cannot end in a number");
    }
    match is_dns_name(host) {
        true => Ok(host.to_owned()),
        false => refused("names have letters, digits and dashes between dots, and may start with *."),
    }
}

/// Whether `host` is a valid DNS name or wildcard.
fn is_dns_name(host: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_plain)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    host.len() <= NAME_BYTES_MAX && host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Addresses and names are normalised for certificates.
    #[test]
    fn hosts_are_taken() {
        for (text, host) in [
            ("10.0.0.1", "10.0.0.1"),
            (" 10.0.0.1 ", "10.0.0.1"),
            ("[::1]", "::1"),
            ("fd00:0::7", "fd00::7"),
            ("db3.example.com", "db3.example.com"),
            ("*.nodes.example.com", "*.nodes.example.com"),
            ("my_node-1", "my_node-1"),
            ("localhost", "localhost"),
        ] {
            assert_eq!(parse_host(text).as_deref(), Ok(host), "{text}");
        }
    }

    /// Invalid hosts are rejected with the reason.
    #[test]
    fn other_hosts_are_refused() {
        for (text, why) in [
            ("127.0.0.1:7201", "leave the port out"),
            ("n1.example.com:7201", "leave the port out"),
            ("[::1]:7201", "leave the port out"),
            ("https://n1.example.com", "not a URL"),
            ("10.0.0.999", "not a valid IPv4 address"),
            ("10.0.0", "not a valid IPv4 address"),
            ("[::1", "not a valid IPv6 address"),
            ("[10.0.0.1]", "not a valid IPv6 address"),
            ("fe80::1%eth0", "not a valid IPv6 address"),
            (" ", "missing"),
            ("n1 n2", "names have"),
            ("n1.", "names have"),
            ("-n1", "names have"),
            ("*", "names have"),
            ("knoten.bücher.example", "names have"),
        ] {
            let error = parse_host(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
