//! Checks that restore points keep coming, where the cluster expects them.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use common::units::format_duration_ms;
use serde::Deserialize;

const CHECK: &str = "points";

const ADVICE: &str = "`flotilla restore-point schedule` shows the recorder and its destination; if you want no more points, run \
                      `flotilla restore-point schedule delete`";

/// From `/v1/cluster/restore-points`.
#[derive(Debug, Deserialize)]
pub(crate) struct RestorePointStatus {
    last_point: Option<String>,
    /// Without a point, this is the schedule's age.
    age_ms: Option<u64>,
    is_overdue: bool,
    last_error: Option<String>,
}

pub(crate) fn check_restore_points(status: &RestorePointStatus) -> Option<DoctorFinding> {
    let age = format_duration_ms(status.age_ms?);
    let mut saw = match status.last_point {
        Some(_) => format!("the last restore point is {age} old"),
        None => format!("the schedule has made no restore point in {age}"),
    };
    saw.extend(status.last_error.iter().map(|why| format!("; last error: {why}")));
    Some(match status.is_overdue || status.last_error.is_some() {
        true => DoctorFinding::new_warning(CHECK, saw, ADVICE, RepairPage::OVERDUE_RESTORE_POINT),
        false => DoctorFinding::ok(CHECK, saw),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster without points gets no finding, and an error is a warning before a point is overdue.
    #[test]
    fn errors_and_overdue_points_warn() {
        let warns =
            |json: &str| Some(check_restore_points(&serde_json::from_str(json).unwrap())?.advice.is_some());
        assert_eq!(warns(r#"{"is_overdue":false}"#), None);
        assert_eq!(warns(r#"{"is_overdue":false,"age_ms":1,"last_point":"/p"}"#), Some(false));
        assert_eq!(warns(r#"{"is_overdue":false,"age_ms":1,"last_error":"full"}"#), Some(true));
        assert_eq!(warns(r#"{"is_overdue":true,"age_ms":1}"#), Some(true));
    }
}
