//! The service's settings.

use crate::credentials::is_digest_id;
use access::RequestMemory;
use service_host::CustomSetting;
use std::str::FromStr;

/// The longest session timeout that can be set: a day.
const TIMEOUT_MS_MAX: u32 = 24 * 3_600_000;

pub(crate) const ALL: [CustomSetting; 6] = [
    PUBLIC_WORDS,
    CLIENT_AUTHORITY,
    SESSION_TIMEOUT_MS_MIN,
    SESSION_TIMEOUT_MS_MAX,
    SUPER_DIGEST,
    WATCH_BYTES_MAX,
];

pub(crate) const CLIENT_AUTHORITY: CustomSetting = CustomSetting::client_authority(
    "PEM file with the CAs of client certificates. A certificate gives an x509 identity, and stands for the token that has chosen its subject.",
);

/// The four-letter words that the endpoint knows.
pub(crate) const WORDS: [&str; 14] = [
    "conf", "cons", "crst", "dump", "envi", "isro", "mntr", "ruok", "srst", "srvr", "stat", "wchc", "wchp",
    "wchs",
];

pub(crate) const PUBLIC_WORDS: CustomSetting = CustomSetting::new::<PublicFourLetterWords>(
    "public_words",
    "",
    "The four-letter words that need no token, beside ruok, isro and envi: a list with commas, or * for all.",
);

pub(crate) const SESSION_TIMEOUT_MS_MIN: CustomSetting = CustomSetting::new::<SessionTimeout>(
    "session_timeout_ms_min",
    "4000",
    "A new session gets at least this timeout, in ms, even if the maximum is lower.",
);

pub(crate) const SESSION_TIMEOUT_MS_MAX: CustomSetting = CustomSetting::new::<SessionTimeout>(
    "session_timeout_ms_max",
    "40000",
    "A new session gets at most this timeout, in ms.",
);

pub(crate) const SUPER_DIGEST: CustomSetting = CustomSetting::new::<SuperDigest>(
    "super_digest",
    "",
    "The digest id, USER:BASE64, of a user to whom no ACL applies. Those who may read settings see it, so use a long random password.",
);

pub(crate) const WATCH_BYTES_MAX: CustomSetting = CustomSetting::new::<usize>(
    "watch_bytes_max",
    "0",
    "The memory for a node's watches, of which one connection may take three quarters. 0 is a sixth of the node's limit, up to 2 GiB.",
);

/// A sixth of the node's memory, of which a cache takes a 64th.
pub(crate) fn default_watch_bytes(memory: &RequestMemory) -> usize {
    memory.cache_bytes(192 << 20) / 6 * 64
}

pub(crate) struct SessionTimeout(pub(crate) u32);

pub(crate) struct SuperDigest(pub(crate) Option<String>);

pub(crate) struct PublicFourLetterWords(Vec<String>);

impl PublicFourLetterWords {
    pub(crate) fn contains(&self, word: &str) -> bool {
        self.0.iter().any(|listed| listed == word || listed == "*")
    }
}

impl FromStr for PublicFourLetterWords {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        match words.clone().find(|word| *word != "*" && !WORDS.contains(word)) {
            Some(word) => Err(format!("must be * or some of {}, not {word}", WORDS.join(", "))),
            None => Ok(Self(words.map(str::to_owned).collect())),
        }
    }
}

impl FromStr for SessionTimeout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let timeout_ms = text.parse().ok().filter(|ms| (100..=TIMEOUT_MS_MAX).contains(ms));
        timeout_ms.map(Self).ok_or_else(|| format!("must be from 100 to {TIMEOUT_MS_MAX}, not {text}"))
    }
}

impl FromStr for SuperDigest {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "" => Ok(Self(None)),
            _ if is_digest_id(text) && text.ends_with('=') => Ok(Self(Some(text.into()))),
            _ => Err("must be USER:BASE64, with the SHA-1 of USER:PASSWORD"),
        }
    }
}
