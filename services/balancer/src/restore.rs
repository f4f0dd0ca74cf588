//! Keeps a backup's configuration from a cluster whose older balancers could not read it.

use crate::document::ConfigDocument;
use crate::store::{CONFIG, SPACE};
use proto::FormatLevel;
use service_host::RestorePlan;

/// Looks only at the active configuration: a rollback checks the level itself.
#[derive(Default)]
pub(crate) struct BalancerRestorePlan {
    has_silence_limits: bool,
}

impl RestorePlan for BalancerRestorePlan {
    fn covers(&self, space: &str) -> bool {
        space == SPACE
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        if is_restored && space == SPACE && key == CONFIG.as_bytes() {
            self.has_silence_limits =
                ConfigDocument::parse_and_validate(value).is_ok_and(|it| !it.silence_limits.is_empty());
        }
    }

    fn format_level(&self) -> FormatLevel {
        if self.has_silence_limits { FormatLevel::UPSTREAM_SILENCE } else { FormatLevel::FIRST }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a configuration with `silence_ms` needs level 5.
    #[test]
    fn silence_needs_its_level() {
        for (json, level) in [
            ("{}", FormatLevel::FIRST),
            (r#"{"pools": {"a": {"service": "a", "silence_ms": 3000}}}"#, FormatLevel::UPSTREAM_SILENCE),
        ] {
            let mut plan = BalancerRestorePlan::default();
            plan.collect(SPACE, true, CONFIG.as_bytes(), json.as_bytes());
            assert_eq!(plan.format_level(), level, "{json}");
        }
    }
}
