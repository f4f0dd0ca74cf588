//! Shows a job's progress on one terminal line that is redrawn.

use service_cli::output::write_status_line;
use service_cli::terminal::format_duration_ms;
use service_mapreduce_engine::{JobState, JobStatus, PhaseProgress};
use service_work_ui::DelayNoticePrinter;
use std::io::{IsTerminal, stderr};

/// The progress line. If stderr is not a terminal, only delays are shown.
#[derive(Default)]
pub(super) struct ProgressLine {
    id: String,
    is_shown: bool,
    last: String,
    notice: DelayNoticePrinter,
}

impl ProgressLine {
    pub(super) fn new(id: &str) -> Self {
        Self { id: id.to_owned(), is_shown: stderr().is_terminal(), ..Self::default() }
    }

    pub(super) fn show(&mut self, seen: &JobStatus) {
        if !self.is_shown {
            self.notice.report_delay_reason(&format!("job {}", self.id), delay_reason(seen));
        }
        let line = format_progress(&self.id, seen);
        if self.is_shown && line != self.last {
            // A failed write turns the progress line off.
            self.is_shown = write_status_line(&line).is_ok();
            self.last = line;
        }
    }

    /// Clears the line.
    pub(super) fn clear(&mut self) {
        if self.is_shown && !std::mem::take(&mut self.last).is_empty() {
            self.is_shown = write_status_line("").is_ok();
        }
    }
}

/// Why a running job makes no progress.
pub(super) fn delay_reason(seen: &JobStatus) -> Option<&str> {
    seen.why.as_deref().filter(|_| seen.state == JobState::Running)
}

/// A phase's progress in whole percent.
pub(super) fn phase_percent(share: Option<PhaseProgress>) -> f64 {
    share.map_or(0.0, |share| (100.0 * share.part).floor())
}

fn format_progress(id: &str, seen: &JobStatus) -> String {
    let mut line = match (seen.maps, seen.reduces) {
        (None, _) => format!("job {id}: looking for its input"),
        (maps, None) => format!("job {id}: {}% mapped", phase_percent(maps)),
        (maps, reduces) => {
            format!("job {id}: {}% mapped, {}% reduced", phase_percent(maps), phase_percent(reduces))
        }
    };
    if delay_reason(seen).is_some() {
        line.push_str(&format!(", {}", seen.display_state()));
    } else if let Some(left_ms) = seen.left_ms {
        line.push_str(&format!(", about {} left", format_duration_ms(left_ms.max(1_000))));
    }
    line
}
