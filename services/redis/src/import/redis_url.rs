//! The URLs of an import. No message repeats one, because it may hold a password.
//!
//! ```text
//! redis://[USER][:PASSWORD]@HOST[:PORT]    also valkey; rediss or valkeys for TLS
//! unix://PATH[?user=USER&pass=PASSWORD]    also redis+unix and valkey+unix
//! ```
//!
//! Both take the parameter `protocol`: `2`, `resp2`, `3` or `resp3`.

use percent_encoding::percent_decode_str;
use std::fmt;
use std::path::PathBuf;
use url::Url;

const DEFAULT_PORT: u16 = 6379;

pub(super) struct RedisUrl {
    pub(super) address: ServerAddress,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) names_database: bool,
    pub(super) uses_resp3: bool,
    pub(super) uses_tls: bool,
    /// Whether `#insecure` asks to accept any certificate.
    pub(super) is_insecure: bool,
}

pub(super) enum ServerAddress {
    Tcp(String, u16),
    Unix(PathBuf),
}

impl RedisUrl {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        let parameter = |name| Some(url.query_pairs().filter(|(key, _)| key == name).last()?.1.into_owned());
        let decode = |text| percent_decode_str(text).decode_utf8().map(String::from);
        let non_empty = |text: &&str| !text.is_empty();
        let (address, user, password, db) = match url.scheme() {
            "redis" | "rediss" | "valkey" | "valkeys" => (
                tcp_address(&url)?,
                Some(url.username()).filter(non_empty).map(decode).transpose().ok()?,
                url.password().map(decode).transpose().ok()?,
                Some(url.path().trim_matches('/')).filter(non_empty).map(String::from),
            ),
            "unix" | "redis+unix" | "valkey+unix" => (
                ServerAddress::Unix(url.to_file_path().ok()?),
                parameter("user"),
                parameter("pass"),
                parameter("db"),
            ),
            _ => return None,
        };
        let names_database = db.map_or(Ok(0), |db| db.parse::<i64>()).ok()? != 0 || text.ends_with("/0");
        let uses_resp3 = match parameter("protocol").as_deref() {
            None | Some("2" | "resp2") => false,
            Some("3" | "resp3") => true,
            Some(_) => return None,
        };
        let uses_tls = matches!(url.scheme(), "rediss" | "valkeys");
        let is_insecure = match url.fragment().filter(|_| uses_tls) {
            None => false,
            Some("insecure") => true,
            Some(_) => return None,
        };
        Some(Self { address, user, password, names_database, uses_resp3, uses_tls, is_insecure })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

fn tcp_address(url: &Url) -> Option<ServerAddress> {
    match url.host_str()?.trim_matches(['[', ']']) {
        "0.0.0.0" | "::" => None,
        host => Some(ServerAddress::Tcp(host.to_owned(), url.port().unwrap_or(DEFAULT_PORT))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each scheme gives its address and decoded credentials.
    #[test]
    fn urls_are_parsed() {
        for (text, expected) in [
            ("redis://old/", ("old:6379", None, None, false)),
            ("rediss://:p%40ss@old:1", ("old:1", None, Some("p@ss"), true)),
            ("valkey://ann@[::1]:2", ("::1:2", Some("ann"), None, false)),
            ("valkeys://a%20b:c+d@old", ("old:6379", Some("a b"), Some("c+d"), true)),
            ("unix:///a%20b?db=0", ("/a b", None, None, false)),
            ("redis+unix:/a?user=ann&pass=c+d", ("/a", Some("ann"), Some("c d"), false)),
        ] {
            let url = RedisUrl::parse(text).unwrap();
            let address = url.address.to_string();
            assert_eq!((&*address, url.user.as_deref(), url.password.as_deref(), url.uses_tls), expected);
            assert!(!url.names_database && !url.uses_resp3 && !url.is_insecure, "{text}");
        }
    }

    /// Options are recognised, and a malformed one makes the URL invalid.
    #[test]
    fn options_are_checked() {
        for text in ["redis://a/0", "redis://a/3/", "valkey+unix:///a?db=3"] {
            assert!(RedisUrl::parse(text).unwrap().names_database, "{text}");
        }
        let url = RedisUrl::parse("rediss://a?protocol=resp3#insecure").unwrap();
        assert!(url.uses_resp3 && url.is_insecure);
        for text in ["a:1", "redis://", "redis://[::]", "redis://a/x", "redis://a?protocol=4", "rediss://a#x"]
        {
            assert!(RedisUrl::parse(text).is_none(), "{text}");
        }
    }
}
