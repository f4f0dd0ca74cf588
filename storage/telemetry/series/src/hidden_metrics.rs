//! Which of the nodes' own stored series a caller may not see. A node records its `/metrics` with its own rights, and some labels
//! there name users' data. The list is here, not with the services, because a node answers queries about services that it does not run.

use crate::labels::Labels;
use service_host::{Caller, PermissionTarget, Right};

/// The beginnings of the metrics' names.
const PREFIXES: [&str; 3] =
    ["flotilla_topics_consumer_lag_", "flotilla_balancer_backend_", "flotilla_files_bucket_"];

/// The metrics of the job `flotilla` that a reader does not see; by default none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenNodeMetrics([bool; PREFIXES.len()]);

impl HiddenNodeMetrics {
    /// Those with names that `caller` cannot learn from a node's routes.
    pub fn for_caller(caller: &Caller) -> Self {
        Self([
            caller.may_access_topic(Right::Read, "").is_err(),
            caller.may(Right::Read, PermissionTarget::Service("balancer")).is_err(),
            caller.may(Right::Read, PermissionTarget::Cluster).is_err(),
        ])
    }

    pub(crate) fn hides(self, labels: &Labels) -> bool {
        // A series' key begins with its name.
        PREFIXES
            .into_iter()
            .zip(self.0)
            .any(|(prefix, is_hidden)| is_hidden && labels.key().starts_with(prefix))
            && labels.get("job") == Some("flotilla")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::NAME_LABEL;

    /// Other metrics stay visible, and so does what an admin scrapes under another job.
    #[test]
    fn only_recorded_names_are_hidden() {
        for (name, job, is_hidden) in [
            ("flotilla_topics_consumer_lag_records", "flotilla", true),
            ("flotilla_balancer_backend_up", "flotilla", true),
            ("flotilla_files_bucket_bytes", "flotilla", true),
            ("flotilla_files_bucket_bytes", "other", false),
            ("flotilla_service_requests_total", "flotilla", false),
        ] {
            let labels = Labels::from_pairs([(NAME_LABEL, name), ("job", job)]);
            assert_eq!(HiddenNodeMetrics::for_caller(&Caller::Nobody).hides(&labels), is_hidden, "{name}");
            assert!(!HiddenNodeMetrics::for_caller(&Caller::Anybody).hides(&labels));
        }
    }
}
