//! Tokens as their holders have them: `fl_<name>_<secret>`, the secret in hexadecimal digits.

use sha2::{Digest as _, Sha256};
use std::fmt;
use std::str::FromStr;
use subtle::ConstantTimeEq;

/// How long a secret is: nobody guesses it, so that its digest needs neither salt nor time.
pub const SECRET_BYTES: usize = 32;

/// How long a name may be, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 40;

pub(crate) const PREFIX: &str = "fl_";

/// A token. Shown by `{:?}`, in logs say, it keeps its secret.
#[derive(Clone)]
pub struct Token {
    name: Box<str>,
    secret: [u8; SECRET_BYTES],
}

/// What is kept of a secret: its SHA-256.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub(crate) [u8; 32]);

/// Whether a token may be called so: lowercase letters, digits and dashes.
pub fn is_token_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)
}

impl Token {
    /// The token of that name, with a secret that came from a source fit for it.
    ///
    /// # Panics
    /// If no token may be called so.
    pub fn new(name: &str, secret: [u8; SECRET_BYTES]) -> Self {
        assert!(is_token_name(name), "a token's name is checked first: {name:?}");
        Self { name: name.into(), secret }
    }

    /// The name, which is no secret.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What the cluster keeps of the secret.
    pub fn digest(&self) -> Digest {
        Digest(Sha256::digest(self.secret).into())
    }

    /// The whole token, secret and all: for its holder alone.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}_{}", self.name, hex(&self.secret))
    }
}

/// What is no token says so, and does not repeat it: most of it may be a secret.
impl FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const WRONG: &str = "it is no token: those look like fl_name_ and 64 hexadecimal digits";
        let (name, secret) = text.strip_prefix(PREFIX).and_then(|rest| rest.split_once('_')).ok_or(WRONG)?;
        let secret = unhex(secret).filter(|_| is_token_name(name)).ok_or(WRONG)?;
        Ok(Self { name: name.into(), secret })
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}_…", self.name)
    }
}

impl Digest {
    /// Whether both are the same, in a time that does not tell where they differ.
    pub fn is(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a digest")
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The bytes that so many lowercase digits say; one way to write them is enough.
pub(crate) fn unhex(text: &str) -> Option<[u8; 32]> {
    let digits = text.as_bytes();
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; 32];
    if digits.len() != 2 * bytes.len() {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token is read as it was revealed, and shown without its secret.
    #[test]
    fn tokens_round_trip() {
        let token = Token::new("ci-2", [0xa7; SECRET_BYTES]);
        let text = token.reveal();
        assert_eq!(text, format!("fl_ci-2_{}", "a7".repeat(32)));
        let read: Token = text.parse().expect("a token");
        assert!(read.name() == "ci-2" && read.digest().is(&token.digest()));
        assert_eq!(format!("{read:?} {:?}", read.digest()), "fl_ci-2_… a digest");
    }

    /// What is no token is refused without being repeated.
    #[test]
    fn others_are_refused() {
        let secret = "a7".repeat(32);
        for bad in [
            String::new(),
            secret.clone(),
            format!("fl_{secret}"),
            format!("fl__{secret}"),
            format!("fl_A_{secret}"),
            format!("fl_a_{secret}0"),
            format!("fl_a_{}", secret.to_uppercase()),
            format!("fl_a_b_{secret}"),
            format!("fl_{}_{secret}", "a".repeat(41)),
            format!("fl_a_{}ä", &secret[2..]),
        ] {
            let why = bad.parse::<Token>().expect_err(&bad);
            assert!(!why.contains("a7"), "{why}");
        }
    }
}
