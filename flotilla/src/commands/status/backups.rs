//! The last good backup, the last restore point and their schedules, as `flotilla status` and the `schedule` commands show them.

use kvserver::service::{BackupStatusJson, RestorePointStatusJson};
use service_cli::terminal::{format_duration_ms, format_lines};

pub(crate) fn describe_backups(status: &BackupStatusJson) -> String {
    let overdue = if status.is_overdue { " (OVERDUE)" } else { "" };
    let last = match status.last_good.as_ref().zip(status.age_ms) {
        Some((location, age_ms)) => {
            format!("last good backup: {} ago{overdue}, {location}", format_duration_ms(age_ms))
        }
        None => format!("last good backup: none{overdue}"),
    };
    let schedule = status.schedule.as_ref().map(|schedule| {
        let next = match (status.running_on, status.due_in_ms.unwrap_or(0)) {
            (Some(node), _) => format!("running on n{node}"),
            (None, 0) => "due".to_owned(),
            (None, ms) => format!("next in {}", format_duration_ms(ms)),
        };
        let (every, files) = (
            format_duration_ms(schedule.interval_ms),
            if schedule.without_files { " without files" } else { "" },
        );
        format!(
            "backup schedule: every {every}{files} to {}, keeps {}; {next}",
            schedule.destination, schedule.keep
        )
    });
    let failure = status
        .last_failure
        .as_ref()
        .map(|why| format!("failed backups in a row: {}, the last on {why}", status.failures));
    format_lines([last].into_iter().chain(schedule).chain(failure))
}

/// Empty for a cluster that does not use restore points.
pub(crate) fn describe_restore_points(status: &RestorePointStatusJson) -> String {
    let overdue = if status.is_overdue { " (OVERDUE)" } else { "" };
    let last = status.age_ms.map(|age_ms| match &status.last_point {
        Some(location) => {
            format!("last restore point: {} ago{overdue}, {location}", format_duration_ms(age_ms))
        }
        None => format!("last restore point: none{overdue}"),
    });
    let schedule = status.schedule.as_ref().map(|schedule| {
        let node = status.running_on.map_or_else(|| "no node".to_owned(), |node| format!("n{node}"));
        let (every, to) = (format_duration_ms(schedule.interval_ms), &schedule.destination);
        let files = if schedule.without_files { " without files" } else { "" };
        let keep = schedule.keep.as_deref().unwrap_or("what the folder's rule says");
        format!("restore point schedule: every {every}{files} to {to}, keeps {keep}; {node} records")
    });
    let error = status.last_error.as_ref().map(|why| format!("last error of restore points: {why}"));
    format_lines(last.into_iter().chain(schedule).chain(error))
}
