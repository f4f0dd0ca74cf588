//! The parameters of a query string, and the URL encoding of keys in responses.

use crate::error::{ErrorCode, S3Error};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

/// Everything but RFC 3986's unreserved characters and the slash.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Decoded parameters, in the order of the request. A name without `=` has an empty value.
#[derive(Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(query: &str) -> Result<Self, S3Error> {
        let decode = |text: &str| url_decode(&text.replace('+', " ")).map(Cow::into_owned);
        let parameters = query.split('&').filter(|parameter| !parameter.is_empty()).map(|parameter| {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            Ok((decode(name)?, decode(value)?))
        });
        parameters.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(candidate, _)| *candidate == name).map(|(_, value)| value)
    }

    /// The value, unless it is empty: clients send empty parameters for options that are not set.
    pub(crate) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u32>, S3Error> {
        self.non_empty(name).map(|value| parse_number(name, value)).transpose()
    }
}

/// Parses the value of the parameter or header `name`.
pub(crate) fn parse_number(name: &str, value: &str) -> Result<u32, S3Error> {
    value.parse().map_err(|_| S3Error::invalid_argument(name, "must be a non-negative 32-bit integer"))
}

pub(crate) fn url_decode(text: &str) -> Result<Cow<'_, str>, S3Error> {
    let invalid = |_| S3Error::new(ErrorCode::InvalidURI, "the URL is not percent-encoded UTF-8");
    percent_decode_str(text).decode_utf8().map_err(invalid)
}

pub(crate) fn url_encode(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, ESCAPED).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parameters_are_decoded() {
        let query = Query::parse("uploads&prefix=a+b%2B%C3%A9&&max-keys=x&marker=").unwrap();
        assert_eq!((query.get("uploads"), query.get("prefix")), (Some(""), Some("a b+é")));
        assert_eq!((query.non_empty("marker"), query.get("other")), (None, None));
        assert_eq!(query.number("max-keys").unwrap_err().code, ErrorCode::InvalidArgument);
        assert_eq!(Query::parse("prefix=%ff").unwrap_err().code, ErrorCode::InvalidURI);
    }

    proptest! {
        #[test]
        fn encoded_text_decodes(text in ".{0,20}", garbage in "[%&=+a-f0-9]{0,20}") {
            let query = Query::parse(&format!("a={}", url_encode(&text))).unwrap();
            prop_assert_eq!(query.get("a"), Some(text.as_str()));
            drop(Query::parse(&garbage));
        }
    }
}
