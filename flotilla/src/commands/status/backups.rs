//! The last good backup and the schedule, as `flotilla status` and `flotilla backup schedule` show them.

use kvserver::service::BackupStatusJson;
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
