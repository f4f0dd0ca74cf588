//! The first stored format of rules. Older releases wrote it and read nothing else, so a new site also carries in this format
//! the rules that those releases apply correctly.

use serde::{Deserialize, Serialize};

/// A redirect without conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyRedirect {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) status: u16,
    pub(crate) is_forced: bool,
}

/// The headers of a path, with lowercase names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyHeaders {
    pub(crate) on: String,
    pub(crate) headers: Vec<(String, String)>,
}

/// Whether an older release matches `source` as this one does.
pub(crate) fn is_legacy_source(source: &str) -> bool {
    let path = source.strip_suffix("/*").unwrap_or(source);
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    let mut placeholders = path.split('/').filter_map(|segment| segment.strip_prefix(':'));
    source.starts_with('/') && !path.contains(['*', '?', '#']) && placeholders.all(is_name)
}

/// The status that an older release sends in place of `status`. It panics on one that it does not know, and a rule that blocks
/// files must block them there too.
pub(crate) fn legacy_status(status: u16) -> u16 {
    match status {
        301..=303 | 307 | 308 | 410 => status,
        ..300 => 200,
        300..400 => 302,
        400.. => 404,
    }
}
