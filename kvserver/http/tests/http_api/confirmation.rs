//! A change of a schedule or a token alters only what it names, and discards nothing that its request does not confirm.

use crate::Stand;
use crate::access::authenticator;
use serde_json::{Value, json};
use shardctrler::{BackupChange, ClusterChange};

const BACKUPS: &str = "/v1/cluster/backups";
const POINTS: &str = "/v1/cluster/restore-points";

async fn stand() -> Stand {
    let stand = Stand::asking(authenticator()).await;
    stand.fake.bear();
    stand
}

/// The response's JSON, which must have this status.
async fn ask(stand: &Stand, status: u16, line: &str, body: Value) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = stand.ask_as("admin", line, body.as_bytes()).await;
    assert_eq!(answer.status, status, "{line} {body}: {answer:?}");
    answer.json()
}

async fn set(stand: &Stand, status: u16, kind: &str, query: &str, fields: Value) -> Value {
    ask(stand, status, &format!("PUT {kind}/schedule{query}"), fields).await
}

async fn schedule(stand: &Stand, kind: &str) -> Value {
    ask(stand, 200, &format!("GET {kind}"), Value::Null).await["schedule"].take()
}

/// The query that confirms the loss of a refusal.
fn confirming(refusal: &Value) -> String {
    assert_eq!(refusal["code"], "confirmation_required");
    format!("?confirm={}", refusal["confirmation"].as_str().unwrap())
}

/// Has another admin set `keep` between the next request's read of the backup schedule and its change.
fn race_with_keep(stand: &Stand, keep: u32) {
    let mut state = stand.fake.state.lock().unwrap();
    let mut schedule = state.controller.attributes().backups.schedule.clone();
    schedule.as_mut().unwrap().keep = Some(keep.to_string());
    state.racing_change = Some(ClusterChange::Backup(BackupChange::Schedule { schedule, now_ms: 0 }));
}

/// Defaults apply only to a new schedule, and a change undoes no concurrent one.
#[tokio::test]
async fn a_backup_schedule_changes_only_in_the_named_fields() {
    let stand = stand().await;
    set(&stand, 400, BACKUPS, "", json!({"keep": 100})).await;
    set(&stand, 200, BACKUPS, "", json!({"destination": "/b", "keep": 100, "without_files": true})).await;
    let mut expected = json!({
        "destination": "/b", "interval_ms": 86_400_000, "offset_ms": 10_800_000, "keep": 100, "without_files": true,
    });
    assert_eq!(schedule(&stand, BACKUPS).await, expected);

    race_with_keep(&stand, 200);
    set(&stand, 200, BACKUPS, "", json!({"offset_ms": 5})).await;
    expected["offset_ms"] = json!(5);
    expected["keep"] = json!(200);
    assert_eq!(schedule(&stand, BACKUPS).await, expected);
}

/// A lower count, a shorter interval, another folder and a successor of a deleted schedule may all delete backups. A confirmation does not cover a loss
/// that has grown since it was shown.
#[tokio::test]
async fn keeping_fewer_backups_needs_confirmation() {
    let stand = stand().await;
    set(&stand, 200, BACKUPS, "", json!({"destination": "/b", "keep": 10})).await;
    confirming(&set(&stand, 409, BACKUPS, "", json!({"interval_ms": 3_600_000})).await);
    set(&stand, 200, BACKUPS, "", json!({"interval_ms": 3_600_000, "keep": 240})).await;
    set(&stand, 400, BACKUPS, "", json!({"keep": 0})).await;

    let shown = set(&stand, 409, BACKUPS, "", json!({"keep": 7})).await;
    assert_eq!(shown["loss"], "this deletes all but the latest 7 backups in /b; the schedule keeps 240");
    race_with_keep(&stand, 500);
    let grown = set(&stand, 409, BACKUPS, &confirming(&shown), json!({"keep": 7})).await;
    assert_eq!(schedule(&stand, BACKUPS).await["keep"], 500);
    set(&stand, 200, BACKUPS, &confirming(&grown), json!({"keep": 7})).await;
    assert_eq!(schedule(&stand, BACKUPS).await["keep"], 7);

    ask(&stand, 200, &format!("POST {BACKUPS}"), json!({"taken_ms": 1, "location": "/b/1"})).await;
    confirming(&set(&stand, 409, BACKUPS, "", json!({"destination": "/earlier"})).await);
    ask(&stand, 200, &format!("DELETE {BACKUPS}/schedule"), Value::Null).await;
    confirming(&set(&stand, 409, BACKUPS, "", json!({"destination": "/b"})).await);
    set(&stand, 200, BACKUPS, "?confirm=true", json!({"destination": "/b"})).await;
}

/// A schedule of restore points keeps its rule, and takes one that may keep less only with confirmation.
#[tokio::test]
async fn keeping_fewer_points_needs_confirmation() {
    let stand = stand().await;
    set(&stand, 200, POINTS, "", json!({"destination": "/p", "keep": "all:2h,1d:30d"})).await;
    set(&stand, 200, POINTS, "", json!({"destination": "/q", "keep": null})).await;
    let expected =
        json!({"destination": "/q", "interval_ms": 60_000, "keep": "all:2h,1d:30d", "without_files": false});
    assert_eq!(schedule(&stand, POINTS).await, expected);
    set(&stand, 200, POINTS, "", json!({"keep": "all:3h,1h:30d"})).await;
    let shorter = json!({"keep": "all:1h,1h:90d"});
    let shown = set(&stand, 409, POINTS, "", shorter.clone()).await;
    set(&stand, 200, POINTS, &confirming(&shown), shorter.clone()).await;

    // The cluster does not know the rule that the deleted schedule has left in its folder.
    ask(&stand, 200, &format!("DELETE {POINTS}/schedule"), Value::Null).await;
    confirming(&set(&stand, 409, POINTS, "", json!({"destination": "/q", "keep": "all:9d"})).await);
    set(&stand, 200, POINTS, "", json!({"destination": "/q"})).await;
}

/// Both schedules take a count and tiers. The two cannot be compared, so a change between them needs confirmation.
#[tokio::test]
async fn both_schedules_take_either_rule() {
    let stand = stand().await;
    for kind in [BACKUPS, POINTS] {
        set(&stand, 200, kind, "", json!({"destination": "/b", "keep": "1d:7d,7d:90d"})).await;
        assert_eq!(schedule(&stand, kind).await["keep"], "1d:7d,7d:90d");
        let shown = set(&stand, 409, kind, "", json!({"keep": 500})).await;
        set(&stand, 200, kind, &confirming(&shown), json!({"keep": "500"})).await;
        assert_eq!(schedule(&stand, kind).await["keep"], 500);
        confirming(&set(&stand, 409, kind, "", json!({"interval_ms": 1_000})).await);
    }
    set(&stand, 400, POINTS, "", json!({"offset_ms": 5})).await;
}

/// A caller's own secret ends with a rotation only if the request says so. The longest overlap leaves its expiry alone.
#[tokio::test]
async fn a_rotation_does_not_lock_its_caller_out() {
    let stand = stand().await;
    ask(&stand, 200, "POST /v1/tokens", json!({"name": "admin", "role": "admin"})).await;
    confirming(&ask(&stand, 409, "POST /v1/tokens/admin/rotate", Value::Null).await);
    let rotated =
        ask(&stand, 200, &format!("POST /v1/tokens/admin/rotate?keep={}", u64::MAX), Value::Null).await;
    assert_eq!(rotated["about"]["until_ms"], json!([null, null]));
}

/// A new role does not widen a token to all keys, unless the request says so.
#[tokio::test]
async fn a_new_role_keeps_the_limits() {
    let stand = stand().await;
    ask(&stand, 200, "POST /v1/tokens", json!({"name": "ci", "role": "write", "keys": ["default/a"]})).await;
    for (edit, keys) in [
        (json!({"role": "read"}), "default/a"),
        (json!({"role": "read", "keys": ["default/b"]}), "default/b"),
        (json!({"role": "read", "unlimited": true}), "*"),
        (json!({"role": "read", "keys": [], "services": []}), "*"),
    ] {
        let reach = ask(&stand, 200, "POST /v1/tokens/ci/edit", edit.clone()).await;
        assert_eq!(reach["role"], "read");
        assert_eq!(reach["keys"], json!([keys]), "{edit}");
    }
}
