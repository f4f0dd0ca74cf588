//! A schedule and its last backup or restore point, as `flotilla status` and the `schedule` commands show them.

use kvserver::service::BackupStatusJson;
use service_cli::terminal::{format_duration_ms, format_lines};
use shardctrler::BackupScheduleKind;

/// Empty for the restore points of a cluster that does not use them.
pub(crate) fn describe_schedule(status: &BackupStatusJson) -> String {
    let noun = status.kind().noun();
    let is_dated = status.kind() == BackupScheduleKind::Backups;
    let (title, overdue) =
        (if is_dated { "good backup" } else { noun }, if status.is_overdue { " (OVERDUE)" } else { "" });
    let last = match status.last_good().zip(status.age_ms) {
        Some((location, age_ms)) => {
            Some(format!("last {title}: {} ago{overdue}, {location}", format_duration_ms(age_ms)))
        }
        None => (is_dated || status.age_ms.is_some()).then(|| format!("last {title}: none{overdue}")),
    };
    let schedule = status.schedule.as_ref().map(|schedule| {
        let next = match (status.running_on, status.due_in_ms.unwrap_or(0)) {
            (Some(node), _) => format!("running on n{node}"),
            (None, 0) => "due".to_owned(),
            (None, ms) => format!("next in {}", format_duration_ms(ms)),
        };
        let (every, to) = (format_duration_ms(schedule.interval_ms), &schedule.destination);
        let files = if schedule.without_files { " without files" } else { "" };
        let keep = schedule
            .keep
            .as_ref()
            .map_or_else(|| "what the folder's rule says".to_owned(), ToString::to_string);
        format!("{noun} schedule: every {every}{files} to {to}, keeps {keep}; {next}")
    });
    let error = status.last_error().map(|why| match status.failures {
        0 => format!("last error of {noun}s: {why}"),
        count => format!("failed {noun}s in a row: {count}, the last on {why}"),
    });
    format_lines(last.into_iter().chain(schedule).chain(error))
}
