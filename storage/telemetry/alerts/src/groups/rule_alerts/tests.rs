//! Each table has one row per round: the second, the hosts that the query returns, the silenced hosts, and the expected events
//! (`+HOST`, `-HOST`) and alerts (`HOST?` is pending, `HOST!` fires).

use super::*;
use common::btree::CollectBTree;
use serde_json::{Value, json};
use service_recipes::to_json;

fn found(hosts: &str) -> BTreeMap<LabelMap, FoundSeries> {
    let series = |(index, host): (usize, &str)| {
        ([("host".to_owned(), host.to_owned())].into(), FoundSeries { index, value: 1.0 })
    };
    hosts.split_whitespace().enumerate().map(series).collect_map()
}

fn at(second: u64) -> RoundTime {
    RoundTime { unix_ms: second * 1_000, ..RoundTime::default() }
}

fn rule(mut fields: Value) -> GroupRule {
    fields["expr"] = json!("x");
    serde_json::from_value(fields).unwrap()
}

/// Starts from the stored form of the state, as every round does. Reminders are due every 100 s.
fn step(state: &mut RuleAlerts, rule: &GroupRule, time: RoundTime, hosts: &str, silenced: &str) -> String {
    *state = serde_json::from_str(&to_json(state)).unwrap();
    state.skip_time(time);
    let resolutions = state.observe(rule, found(hosts), time, |_| LabelMap::new());
    let batch =
        state.announce(resolutions, |labels| silenced.contains(&labels["host"]), Some(100_000), time.unix_ms);
    let events = batch
        .events
        .iter()
        .map(|it| format!("{}{}", if it.resolved.is_some() { '-' } else { '+' }, it.labels["host"]));
    let alerts = state
        .alerts
        .iter()
        .map(|it| format!("{}{}", it.labels["host"], if it.fired_at_ms.is_some() { '!' } else { '?' }));
    Vec::from_iter(events.chain(alerts)).join(" ")
}

#[track_caller]
fn check(fields: Value, rows: &[(u64, &str, &str, &str)]) {
    let (mut state, rule) = (RuleAlerts::default(), rule(fields));
    for (second, hosts, silenced, expected) in rows {
        assert_eq!(step(&mut state, &rule, at(*second), hosts, silenced), *expected, "at second {second}");
    }
}

/// `for` needs an unbroken run, and `keep_firing_for` bridges gaps only of alerts that fire.
#[test]
fn alerts_wait_and_linger() {
    let rows = [
        (10, "a b", "", "a? b?"),
        (20, "a", "", "a?"),
        (30, "a b", "", "+a a! b?"),
        (40, "b", "", "a! b?"),
        (50, "a b", "", "+b a! b!"),
        (60, "b", "", "a! b!"),
        (79, "b", "", "a! b!"),
        (80, "b", "", "-a b!"),
    ];
    check(json!({"for": "20s", "keep_firing_for": "20s"}), &rows);
}

/// A withheld alert is notified when its silence ends, or never. One that was notified gets no reminder, but its resolution.
#[test]
fn silences_withhold_only_news() {
    let rows = [
        (10, "a", "", "+a a!"),
        (20, "a b c", "abc", "a! b! c!"),
        (110, "a b", "abc", "a! b!"),
        (120, "b", "abc", "-a b!"),
        (130, "b", "", "+b b!"),
        (229, "b", "", "b!"),
        (230, "b", "", "+b b!"),
    ];
    check(json!({}), &rows);
}

/// A reminder that falls into a silence follows when that ends.
#[test]
fn silences_delay_reminders() {
    check(json!({}), &[(10, "a", "", "+a a!"), (110, "a", "a", "a!"), (120, "a", "", "+a a!")]);
}

/// An alert that fires keeps the start of its wait, and its event, which outboxes store, has the time of firing.
#[test]
fn firing_keeps_the_start_of_the_wait() {
    let (mut state, rule) = (RuleAlerts::default(), rule(json!({"for": "10s"})));
    step(&mut state, &rule, at(10), "a", "");
    step(&mut state, &rule, at(20), "a", "");
    assert_eq!((state.alerts[0].active_at_ms, state.alerts[0].held_from_ms), (10_000, 10_000));
    let alert =
        json!({"is_firing": true, "cause": "matched", "value": "1", "since_ms": 0, "since_unix_ms": 20_000});
    let event = json!({"labels": {"host": "a"}, "alert": alert, "resolved": null, "annotations": {}});
    assert_eq!(json!(state.events(None)), json!([event]));
}

/// An outage neither counts towards `for` nor resolves an alert before its sender can be back.
#[test]
fn an_outage_changes_nothing() {
    let (mut state, rule) = (RuleAlerts::default(), rule(json!({"for": "30s"})));
    step(&mut state, &rule, at(10), "a b", "");
    assert_eq!(step(&mut state, &rule, at(40), "a b c", ""), "+a +b a! b! c?");
    let in_grace = |second| RoundTime { grace_end_ms: 1_060_000, ..at(second) };
    assert_eq!(
        step(&mut state, &rule, RoundTime { skipped_ms: 950_000, ..in_grace(1_000) }, "d", ""),
        "a! b! c? d?"
    );
    assert_eq!(step(&mut state, &rule, in_grace(1_010), "a c", ""), "a! b! c?");
    assert_eq!(step(&mut state, &rule, in_grace(1_060), "a c", ""), "-b +c a! c!");
}

/// The retry of an unfinished round finds the same outage again, and the wait from before it still counts.
#[test]
fn an_outage_is_skipped_once() {
    let (mut state, rule) = (RuleAlerts::default(), rule(json!({"for": "60s"})));
    step(&mut state, &rule, at(10), "a", "");
    for (second, skipped_ms) in [(1_000, 940_000), (1_010, 950_000)] {
        let time = RoundTime { skipped_ms, last_ms: 50_000, ..at(second) };
        assert_eq!(step(&mut state, &rule, time, "a", ""), "a?");
    }
    assert_eq!(step(&mut state, &rule, at(1_020), "a", ""), "+a a!");
}

/// Neither many alerts nor growing annotations exceed the limit or displace an alert.
#[test]
fn the_state_is_bounded() {
    let (mut state, rule) = (RuleAlerts::default(), rule(json!({})));
    step(&mut state, &rule, at(1), "z", "");
    let hosts = String::from_iter((0..5_000).map(|number| format!("{number} "))) + "z";
    for bytes in [300, 8_000] {
        let time = RoundTime { unix_ms: u64::MAX / 2, ..RoundTime::default() };
        assert!(
            state
                .observe(&rule, found(&hosts), time, |_| [("text".to_owned(), "x".repeat(bytes))].into())
                .is_empty()
        );
        assert!(
            state.is_truncated && state.alerts.len() > 800 && to_json(&state.alerts).len() <= STATE_BYTES_MAX
        );
    }
}

/// The state is stored, so its layout must stay readable.
#[test]
fn the_stored_state_keeps_its_layout() {
    let mut state = RuleAlerts::default();
    step(&mut state, &rule(json!({})), at(1), "a", "");
    let alert = json!({"labels": {"host": "a"}, "annotations": {}, "value": "1", "active_at_ms": 1000, "held_from_ms": 1000,
        "fired_at_ms": 1000, "missing_since_ms": null, "is_announced": true});
    let stored = json!({"file": "", "name": "", "alerts": [alert], "is_truncated": false, "destinations": [], "repeated_ms": 1000,
        "last_number": 0});
    assert_eq!(json!(state), stored);
}
