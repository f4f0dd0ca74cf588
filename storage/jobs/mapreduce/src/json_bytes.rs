//! The JSON form of bytes that need not be UTF-8.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// Bytes that serialise as a string if they are UTF-8, and otherwise as a list of numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JsonBytes(pub(crate) Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum JsonBytesRepr<'a> {
    Text(Cow<'a, str>),
    Bytes(Vec<u8>),
}

impl Serialize for JsonBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => JsonBytesRepr::Text(text.into()),
            Err(_) => JsonBytesRepr::Bytes(self.0.clone()),
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JsonBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match JsonBytesRepr::deserialize(deserializer) {
            Ok(JsonBytesRepr::Text(text)) => Ok(Self(text.into_owned().into_bytes())),
            Ok(JsonBytesRepr::Bytes(bytes)) => Ok(Self(bytes)),
            Err(_) => Err(D::Error::custom("expected a text, or a list of bytes")),
        }
    }
}

/// The same encoding for paths.
pub(crate) mod path {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
        JsonBytes(path.as_os_str().as_bytes().to_vec()).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
        let JsonBytes(bytes) = JsonBytes::deserialize(deserializer)?;
        Ok(OsString::from_vec(bytes).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names that are not UTF-8 survive a JSON round trip, and others stay readable.
    #[test]
    fn names_are_bytes() {
        let written = |name: &[u8]| {
            let json = serde_json::to_string(&JsonBytes(name.to_vec())).unwrap();
            assert_eq!(serde_json::from_str::<JsonBytes>(&json).unwrap(), JsonBytes(name.to_vec()));
            json
        };
        assert_eq!(written("å.log".as_bytes()), r#""å.log""#);
        assert_eq!(written(b"\xe5.log"), "[229,46,108,111,103]");
    }
}
