//! The name of the space that holds a client's keys.

use crate::Error;
use proto::{Code, DEFAULT_SPACE, is_space_name};
use std::sync::Arc;

/// A space; without a name it is `default`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SelectedSpaceName(Option<Arc<str>>);

impl SelectedSpaceName {
    pub(crate) fn named(name: &str) -> Self {
        Self((name != DEFAULT_SPACE).then(|| name.into()))
    }

    pub(crate) fn name(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT_SPACE)
    }

    pub(crate) fn checked_name(&self) -> Result<&str, Error> {
        self.0.as_deref().map_or(Ok(DEFAULT_SPACE), check_name)
    }
}

/// Rejects an invalid space name, which could alter the URL path.
pub(crate) fn check_name(name: &str) -> Result<&str, Error> {
    match is_space_name(name) {
        true => Ok(name),
        false => Err(Error::rejected(Code::UnknownSpace, format!("no space can have this name: {name:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `default` is the space without a name, and no name leads to another path.
    #[test]
    fn names_are_checked() {
        assert_eq!(SelectedSpaceName::named("default"), SelectedSpaceName::default());
        for bad in ["", "..", "a/b", "a?b", "%2e", "A"] {
            assert!(SelectedSpaceName::named(bad).checked_name().is_err(), "{bad:?}");
        }
        assert!(SelectedSpaceName::named("a.b-c_7").checked_name().is_ok());
    }
}
