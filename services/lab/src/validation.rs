//! Checks a timeline before anything draws it. The views index lanes without further checks, and rely on these limits.

use lab_library::DemonstrationRequest;
use lab_timeline::{Step, Timeline};

/// The largest JSON that is read from a file or a child process.
pub(crate) const TIMELINE_BYTES_MAX: u64 = 64 << 20;

const LANES_MAX: usize = 256;
const STEPS_MAX: usize = 200_000;

/// Runs an experiment on this thread, which must be outside any runtime.
pub(crate) fn run_validated(experiment: &DemonstrationRequest) -> Result<Timeline, String> {
    let mut timeline = (experiment.demonstration.run)(&experiment.arguments)?;
    // So that a saved timeline still tells how to repeat it.
    timeline.provenance += &format!(" Seed {}.", experiment.arguments.seed);
    validate_timeline(&timeline).map_err(|why| format!("{} cannot be shown: {why}", experiment.name()))?;
    Ok(timeline)
}

/// Parses JSON of which the caller has read at most one byte more than [`TIMELINE_BYTES_MAX`].
pub(crate) fn parse_timeline(json: &[u8]) -> Result<Timeline, String> {
    if json.len() as u64 > TIMELINE_BYTES_MAX {
        return Err(format!("it is larger than {} MiB", TIMELINE_BYTES_MAX >> 20));
    }
    let timeline = serde_json::from_slice(json).map_err(|error| format!("it is not a timeline: {error}"))?;
    validate_timeline(&timeline)?;
    Ok(timeline)
}

pub(crate) fn validate_timeline(timeline: &Timeline) -> Result<(), String> {
    if timeline.steps.is_empty() && timeline.plots.is_empty() && timeline.tables.is_empty() {
        return Err("it has no steps, plots or tables".to_owned());
    }
    if timeline.lanes.len() > LANES_MAX || timeline.steps.len() > STEPS_MAX {
        return Err(format!("it has more than {LANES_MAX} lanes or {STEPS_MAX} steps"));
    }
    for (number, step) in (1..).zip(&timeline.steps) {
        validate_step(step, timeline.lanes.len()).map_err(|why| format!("step {number} {why}"))?;
    }
    for (number, table) in (1..).zip(&timeline.tables) {
        if table.rows.iter().any(|row| row.len() != table.columns.len()) {
            return Err(format!("table {number} has a row that does not match its columns"));
        }
    }
    Ok(())
}

fn validate_step(step: &Step, lanes: usize) -> Result<(), String> {
    if step.lanes.len() != lanes {
        return Err(format!("describes {} lanes, but the timeline has {lanes}", step.lanes.len()));
    }
    match step.messages.iter().flat_map(|message| [message.from, message.to]).find(|lane| *lane >= lanes) {
        Some(lane) => Err(format!("has a message with the lane index {lane}, but there are {lanes} lanes")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_timelines_are_refused_with_the_place() {
        for (json, reason) in [
            ("{}", "it has no steps"),
            ("7", "it is not a timeline"),
            (r#"{"lanes":["a"],"steps":[{}]}"#, "step 1 describes 0 lanes"),
            (r#"{"lanes":["a"],"steps":[{"lanes":[{}],"messages":[{"to":1}]}]}"#, "step 1 has a message"),
            (r#"{"tables":[{"columns":["a"],"rows":[[]]}]}"#, "table 1 has a row"),
        ] {
            let error = parse_timeline(json.as_bytes()).unwrap_err();
            assert!(error.starts_with(reason), "{json}: {error}");
        }
    }
}
