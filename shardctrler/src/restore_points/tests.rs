//! The rules of the state of restore points.

use super::RestorePointChange::{Claim, Fail, Record, Report, Schedule};
use super::*;
use crate::schedule_state::BackupScheduleState;

fn schedule(interval_ms: u64, now_ms: u64) -> RestorePointChange {
    let schedule = RestorePointSchedule { destination: "/p".into(), interval_ms, ..Default::default() };
    Schedule { schedule: Some(schedule), now_ms }
}

fn state_after(changes: &[RestorePointChange]) -> RestorePointState {
    let mut state = RestorePointState::default();
    changes.iter().for_each(|change| state.apply_change(change).unwrap());
    state
}

/// Only a failing recorder is displaced, and it can then neither report nor end its successor's term.
#[test]
fn recorders_are_fenced() {
    let claim = |term, node| Claim { term, node: NodeId(node) };
    let mut state = state_after(&[schedule(1_000, 0), claim(1, 1), schedule(1_000, 5)]);
    assert!(state.apply_change(&claim(1, 2)).is_err() && state.apply_change(&claim(2, 2)).is_err());
    let failing = Report { term: 2, report: RecorderReport { failures: 3, ..Default::default() } };
    state.apply_change(&failing).unwrap();
    state.apply_change(&claim(2, 2)).unwrap();
    let before = state.clone();
    for refused in [failing, Fail { term: 2, node: NodeId(2), error: "e".into() }, schedule(0, 0)] {
        assert!(state.apply_change(&refused).is_err());
    }
    assert_eq!(state, before);
    assert_eq!((state.recorder, state.failures, state.unproven_claims), (Some(NodeId(2)), 0, 2));
}

/// A command's points count and are expected to go on, until the schedule is deleted.
#[test]
fn points_of_a_command_count() {
    let record = |without_files| Record {
        outcome: Ok(BackupRecord::new(70, "/c")),
        interval_ms: Some(1_000),
        without_files,
    };
    let ages = |changes: &[RestorePointChange]| {
        let state = BackupScheduleState::from(&state_after(changes));
        (state.age_ms(100), state.age_limit_ms())
    };
    assert_eq!(ages(&[record(true)]), (Some(30), Some(303_000)));
    assert_eq!(ages(&[record(true), Schedule { schedule: None, now_ms: 0 }]), (Some(30), None));
    assert_eq!(ages(&[schedule(2_000, 0), record(false)]), (Some(30), Some(306_000)));
    assert_eq!(ages(&[schedule(3_000, 0), schedule(2_000, 50), record(true)]), (Some(100), Some(306_000)));
}

/// A single point by hand does not silence the alert for a recorder that has died; Ctrl-C does.
#[test]
fn a_counted_run_leaves_the_expectation() {
    let record =
        |interval_ms| Record { outcome: Ok(BackupRecord::new(70, "/c")), interval_ms, without_files: false };
    for (later, limit_ms) in [(None, Some(303_000)), (Some(0), None)] {
        let state = state_after(&[record(Some(1_000)), record(later)]);
        assert_eq!(BackupScheduleState::from(&state).age_limit_ms(), limit_ms);
    }
}
