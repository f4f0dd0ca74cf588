use super::*;
use crate::watching::poll::collect_changes;
use crate::watching::poll::tests::{apply_put, test_machine};
use kvserver_machine::{KeyEventKind, KvMachine};
use proto::{Version, shard_of};

const GROUP: GroupId = GroupId(1);

fn selection(watched: WatchTarget) -> WatchSelection {
    WatchSelection { space: SpaceId::DEFAULT, watched, values: true }
}

fn prefix(text: &'static str) -> WatchSelection {
    selection(WatchTarget::Prefix(Bytes::from_static(text.as_bytes())))
}

fn change(revision: u64, key: &str) -> PolledKeyChange {
    PolledKeyChange {
        revision: Revision(revision),
        change: KeyEventKind::Written,
        space: SpaceId::DEFAULT,
        key: key.into(),
        now: Some((Version(revision), Some(b"v".to_vec()))),
    }
}

/// Answers all queries from a shard with these changes, from revision 1, compacted up to `floor`.
fn answer(audience: &mut WatcherRegistry, changes: &[&str], floor: u64) {
    let questions = audience.pending_queries(GROUP, &[]).unwrap_or_default();
    let found = questions.iter().map(|(_, cursor)| {
        let revision = Revision(changes.len() as u64);
        let after = cursor.after.unwrap_or(revision).0;
        if after < floor {
            return ShardWatchPollResult::Forgotten { revision };
        }
        let pending = changes.iter().zip(1..).skip(after as usize);
        ShardWatchPollResult::Changes {
            revision,
            changes: pending.map(|(key, at)| change(at, key)).collect(),
        }
    });
    let found: Vec<ShardWatchPollResult> = found.collect();
    assert!(audience.dispatch_results(GROUP, questions.into_iter().zip(found)).is_empty());
}

/// Drains a watcher's queue: the revisions of its changes, and its position.
fn drain_messages(messages: &mut mpsc::Receiver<WatcherMessage>) -> (Vec<u64>, Option<u64>) {
    let (mut revisions, mut reached) = (Vec::new(), None);
    while let Ok(message) = messages.try_recv() {
        match message {
            WatcherMessage::Changes(news) => {
                revisions.extend(news.changes.iter().map(|change| change.revision.0));
                reached = news.reached.last().map(|(_, revision)| revision.0);
            }
            WatcherMessage::Progress(all) => reached = all.last().map(|(_, revision)| revision.0),
            WatcherMessage::Compacted => revisions.push(0),
            WatcherMessage::GroupUnavailable(group) => panic!("{group} has answered"),
        }
    }
    (revisions, reached)
}

/// A watcher that starts further back catches up separately and then shares the stream; each gets only its own keys.
#[test]
fn those_who_join_catch_up() {
    let mut audience = WatcherRegistry::default();
    let shard = ShardId(3);
    let (all, mut of_all) = audience.register(prefix(""), vec![(shard, None)], |_| GROUP);
    assert_eq!((audience.take_unpolled_groups(), audience.take_unpolled_groups()), (vec![GROUP], vec![]));
    answer(&mut audience, &["a", "b"], 0);
    assert_eq!(drain_messages(&mut of_all), (vec![], Some(2)), "it begins with what comes");
    answer(&mut audience, &["a", "b", "a/1"], 0);
    assert_eq!(drain_messages(&mut of_all), (vec![3], Some(3)));
    let (_, mut of_a) = audience.register(prefix("a"), vec![(shard, Some(Revision(0)))], |_| GROUP);
    let key = selection(WatchTarget::Key(Bytes::from_static(b"b")));
    let (_, mut of_b) = audience.register(key, vec![(shard, Some(Revision(1)))], |_| GROUP);
    answer(&mut audience, &["a", "b", "a/1", "a/2"], 0);
    assert_eq!(drain_messages(&mut of_all), (vec![4], Some(4)));
    assert_eq!(
        (drain_messages(&mut of_a), drain_messages(&mut of_b)),
        ((vec![1, 3, 4], Some(4)), (vec![2], Some(4)))
    );
    audience.unregister(all);
    answer(&mut audience, &["a", "b", "a/1", "a/2", "b", "c"], 0);
    assert_eq!((drain_messages(&mut of_a), drain_messages(&mut of_b)), ((vec![], None), (vec![5], Some(6))));
    audience.send_progress();
    assert_eq!(
        (drain_messages(&mut of_a), drain_messages(&mut of_b), drain_messages(&mut of_all)),
        ((vec![], Some(6)), (vec![], Some(6)), (vec![], None))
    );
    assert!(of_all.is_closed());
}

/// Exactly the watchers that missed compacted changes are notified of it.
#[test]
fn compaction_is_reported() {
    let mut audience = WatcherRegistry::default();
    let shard = ShardId(0);
    let (_, mut early) = audience.register(prefix(""), vec![(shard, Some(Revision(1)))], |_| GROUP);
    answer(&mut audience, &["a", "b"], 0);
    let (_, mut late) = audience.register(prefix(""), vec![(shard, Some(Revision(0)))], |_| GROUP);
    answer(&mut audience, &["a", "b", "c"], 1);
    assert_eq!(
        (drain_messages(&mut early), drain_messages(&mut late)),
        ((vec![2, 3], Some(3)), (vec![0], None))
    );
    assert!(late.is_closed() && audience.len() == 1);
    answer(&mut audience, &["a", "b", "c", "d", "e"], 4);
    assert_eq!((drain_messages(&mut early), audience.len()), ((vec![0], None), 0));
}

/// A lagging replica moves no watcher back, and none joins before it has reached the front.
#[test]
fn replicas_that_are_behind() {
    let mut audience = WatcherRegistry::default();
    let shard = ShardId(0);
    let (_, mut first) = audience.register(prefix(""), vec![(shard, None)], |_| GROUP);
    answer(&mut audience, &["a", "b", "c"], 0);
    let (_, mut second) = audience.register(prefix(""), vec![(shard, Some(Revision(1)))], |_| GROUP);
    answer(&mut audience, &["a", "b"], 0);
    assert_eq!(
        (drain_messages(&mut first), drain_messages(&mut second)),
        ((vec![], Some(3)), (vec![2], Some(2)))
    );
    answer(&mut audience, &["a", "b", "c", "d"], 0);
    assert_eq!(
        (drain_messages(&mut first), drain_messages(&mut second)),
        ((vec![4], Some(4)), (vec![3, 4], Some(4)))
    );
}

/// A watcher that does not read is removed, and the others stay.
#[test]
fn the_slow_lose_their_place() {
    let mut audience = WatcherRegistry::default();
    let shard = shard_of(b"a", 8);
    let (_, mut slow) = audience.register(prefix("a"), vec![(shard, None)], |_| GROUP);
    let (_, mut quick) = audience.register(prefix("a"), vec![(shard, None)], |_| GROUP);
    let mut changes = vec![];
    for _ in 0..=QUEUE_MAX {
        answer(&mut audience, &changes, 0);
        changes.push("a");
        drain_messages(&mut quick);
    }
    assert_eq!(audience.len(), 1);
    let (revisions, _) = drain_messages(&mut slow);
    assert_eq!(revisions, (1..QUEUE_MAX as u64).collect::<Vec<_>>(), "what was told is not lost");
}

/// A moved shard is polled at its new group.
#[test]
fn shards_are_followed() {
    let mut audience = WatcherRegistry::default();
    let (_, mut messages) = audience.register(prefix(""), vec![(ShardId(0), Some(Revision(0)))], |_| GROUP);
    let to = GroupId(2);
    let questions = audience.pending_queries(GROUP, &[]).unwrap_or_default();
    let astray = audience.dispatch_results(
        GROUP,
        questions.into_iter().map(|question| (question, ShardWatchPollResult::Elsewhere { to: Some(to) })),
    );
    assert_eq!(astray, [(ShardId(0), Some(to))].into());
    assert_eq!(audience.take_unpolled_groups(), [GROUP]);
    audience.set_shard_group(ShardId(0), to);
    assert!(audience.pending_queries(GROUP, &[]).is_none());
    assert_eq!(
        (
            audience.take_unpolled_groups(),
            audience.pending_queries(to, &[]).unwrap_or_default().len(),
            drain_messages(&mut messages)
        ),
        (vec![to], 2, (vec![], None)),
        "it is asked how far the shard is, and for what has changed"
    );
}

/// Replicas are polled only for what is currently watched.
#[test]
fn what_is_watched_is_asked_for() {
    let mut audience = WatcherRegistry::default();
    let (jobs, _of_jobs) = audience.register(prefix("jobs/"), vec![(ShardId(0), None)], |_| GROUP);
    let key = selection(WatchTarget::Key(Bytes::from_static(b"b")));
    let (_, _of_key) = audience.register(key, vec![(ShardId(1), None)], |_| GROUP);
    let wanted = |audience: &mut WatcherRegistry| {
        let wanted = audience.combined_key_filter();
        ["jobs/1", "b", "c"].map(|key| wanted.may_be_watched(SpaceId::DEFAULT, key.as_bytes()))
    };
    assert_eq!(wanted(&mut audience), [true, true, false]);
    audience.unregister(jobs);
    assert_eq!(wanted(&mut audience), [false, true, false]);
}

/// A query that got changes moves behind those that did not, and a cancelled request changes no order.
#[test]
fn served_queries_move_to_the_back() {
    let mut audience = WatcherRegistry::default();
    let shards = (0..4).map(|shard| (ShardId(shard), None)).collect();
    let (_, _messages) = audience.register(prefix(""), shards, |_| GROUP);
    answer(&mut audience, &[], 0);
    let mut round = |changed_shards: &[u32]| {
        let given_up = audience.pending_queries(GROUP, &[]).unwrap_or_default();
        let questions = audience.pending_queries(GROUP, &[]).unwrap_or_default();
        assert_eq!(questions, given_up);
        let order: Vec<u32> = questions.iter().map(|(_, cursor)| cursor.shard.0).collect();
        let found = questions.into_iter().map(|question| {
            let next = question.1.after.unwrap_or_default().0 + 1;
            let changes = changed_shards.iter().filter(|shard| **shard == question.1.shard.0);
            let changes = changes.map(|_| change(next, "a")).collect();
            (question, ShardWatchPollResult::Changes { revision: Revision(next), changes })
        });
        assert!(audience.dispatch_results(GROUP, found).is_empty());
        order
    };
    // The empty queries ahead of the first one with changes have had their turn too.
    assert_eq!([round(&[1, 3]), round(&[2, 0]), round(&[])], [[0, 1, 2, 3], [2, 0, 1, 3], [1, 3, 0, 2]]);
}

/// Dispatches the results of `machine` for at most the first `most` queries.
fn poll_machine(audience: &mut WatcherRegistry, machine: &KvMachine, most: usize) {
    let mut questions = audience.pending_queries(GROUP, &[]).unwrap_or_default();
    questions.truncate(most);
    let cursors: Vec<ShardWatchCursor> = questions.iter().map(|(_, cursor)| *cursor).collect();
    let (found, _) = collect_changes(machine, &cursors, Some(&audience.combined_key_filter()), usize::MAX);
    assert!(audience.dispatch_results(GROUP, questions.into_iter().zip(found)).is_empty());
}

/// A value that needs a reply of its own is delivered in its turn, however busy its shard is and however many watchers start
/// later.
#[test]
fn large_values_have_their_turn() {
    let mut machine = test_machine();
    apply_put(&mut machine, 0, SpaceId::DEFAULT, "large", &vec![0; 300 << 10]);
    let (mut audience, shard) = (WatcherRegistry::default(), ShardId(0));
    let (_, mut of_all) = audience.register(prefix("busy"), vec![(shard, None)], |_| GROUP);
    poll_machine(&mut audience, &machine, usize::MAX);
    let late = || (prefix("large"), vec![(shard, Some(Revision(0)))]);
    let (selection, from) = late();
    let (_, mut first) = audience.register(selection, from, |_| GROUP);
    let mut others = Vec::new();
    let answers = (1..=10).find(|_| {
        apply_put(&mut machine, 0, SpaceId::DEFAULT, "busy", b"v");
        let (selection, from) = late();
        others.push(audience.register(selection, from, |_| GROUP));
        poll_machine(&mut audience, &machine, usize::MAX);
        drain_messages(&mut first).0 == [1]
    });
    assert_eq!(answers, Some(2), "only what all are told was asked for before it");
    assert!(!drain_messages(&mut of_all).0.is_empty());
}

/// If each request holds only the first queries, all are answered eventually, even behind empty ones.
#[test]
fn a_few_at_a_time() {
    let mut machine = test_machine();
    let (mut audience, shards) = (WatcherRegistry::default(), [ShardId(0), ShardId(1), ShardId(2)]);
    let (_, _idle) = audience.register(prefix(""), shards.map(|shard| (shard, None)).into(), |_| GROUP);
    (0..2).for_each(|_| poll_machine(&mut audience, &machine, 2));
    apply_put(&mut machine, 2, SpaceId::DEFAULT, "a", b"v");
    let (_, mut late) = audience.register(prefix("a"), vec![(shards[2], Some(Revision(0)))], |_| GROUP);
    let answers = (1..=4).find(|_| {
        poll_machine(&mut audience, &machine, 2);
        drain_messages(&mut late) == (vec![1], Some(1))
    });
    assert!(answers.is_some(), "there are no more than four questions before its own");
}

/// A watcher joins only after it has everything that existed at its start, however many replies that takes, and never by a
/// replica that is behind it.
#[test]
fn a_watcher_catches_up_before_it_joins() {
    let (mut machine, shard) = (test_machine(), ShardId(0));
    (0..600).for_each(|_| apply_put(&mut machine, 0, SpaceId::DEFAULT, "other", b""));
    let (mut audience, from) = (WatcherRegistry::default(), |at| vec![(shard, Some(Revision(at)))]);
    let (_, mut late) = audience.register(prefix("a"), from(0), |_| GROUP);
    let (_, mut ahead) = audience.register(prefix("a"), from(601), |_| GROUP);
    let joined = |messages: &mut mpsc::Receiver<WatcherMessage>| match messages.try_recv() {
        Ok(WatcherMessage::Changes(news)) => Some(!news.joined.is_empty()),
        Ok(other) => panic!("{other:?}"),
        Err(_) => None,
    };
    poll_machine(&mut audience, &machine, usize::MAX);
    assert_eq!(
        (joined(&mut late), joined(&mut ahead)),
        (Some(false), None),
        "one look ends before the last change"
    );
    poll_machine(&mut audience, &machine, usize::MAX);
    assert_eq!((joined(&mut late), joined(&mut ahead)), (Some(true), None));
    apply_put(&mut machine, 0, SpaceId::DEFAULT, "other", b"");
    poll_machine(&mut audience, &machine, usize::MAX);
    assert_eq!((joined(&mut late), joined(&mut ahead)), (None, Some(true)));
}

/// Only the watchers of an unresponsive group's shards are notified and removed.
#[test]
fn a_silent_group_is_given_up() {
    let mut audience = WatcherRegistry::default();
    let home = |shard: ShardId| GroupId(1 + u64::from(shard.0));
    let (_, mut of_both) = audience.register(prefix(""), vec![(ShardId(0), None), (ShardId(1), None)], home);
    let (_, mut of_second) = audience.register(prefix("a"), vec![(ShardId(1), None)], home);
    audience.fail_group_watchers(GroupId(1));
    assert!(matches!(of_both.try_recv(), Ok(WatcherMessage::GroupUnavailable(GroupId(1)))));
    assert!(of_both.is_closed() && !of_second.is_closed() && of_second.try_recv().is_err());
}

/// A shard is left out only if the replica serves it at the delivered revision and no watcher is joining.
#[test]
fn unchanged_shards_are_not_queried() {
    let mut audience = WatcherRegistry::default();
    let from = Vec::from_iter((1..=4).map(|shard| (ShardId(shard), None)));
    let _first = audience.register(prefix(""), from, |_| GROUP);
    answer(&mut audience, &["a", "b"], 0);
    let served = |pairs: [(u32, u64); 4]| pairs.map(|(shard, at)| (ShardId(shard), Revision(at)));
    let queries = audience.pending_queries(GROUP, &served([(0, 2), (1, 3), (3, 2), (4, 1)])).unwrap();
    assert_eq!(Vec::from_iter(queries.iter().map(|(_, cursor)| cursor.shard.0)), [1, 2, 4]);
    let unchanged = served([(1, 2), (2, 2), (3, 2), (4, 2)]);
    assert_eq!(audience.pending_queries(GROUP, &unchanged), Some(Vec::new()));
    let _second = audience.register(prefix(""), vec![(ShardId(1), None)], |_| GROUP);
    assert_eq!(audience.pending_queries(GROUP, &unchanged).unwrap().len(), 5);
}

/// Watchers at one position all get a change that the reply had room for once. They share it, also with those that come later.
#[test]
fn a_crowd_catches_up_on_one_copy() {
    let (mut registry, mut queues) = (WatcherRegistry::default(), Vec::new());
    for _ in 0..2 {
        queues.extend(
            (0..500)
                .map(|_| registry.register(prefix(""), vec![(ShardId(3), Some(Revision(0)))], |_| GROUP).1),
        );
        let mut unsent = Some(change(1, "a"));
        let results = registry.pending_queries(GROUP, &[]).unwrap().into_iter().map(|query| {
            let is_behind = query.1.after == Some(Revision(0));
            let changes = Vec::from_iter(unsent.take_if(|_| is_behind));
            let revision = Revision(u64::from(!is_behind || !changes.is_empty()));
            (query, ShardWatchPollResult::Changes { revision, changes })
        });
        assert!(registry.dispatch_results(GROUP, results).is_empty());
    }
    let Ok(WatcherMessage::Changes(batch)) = queues[0].try_recv() else { panic!("no changes") };
    assert_eq!(Arc::strong_count(&batch.changes[0]), 1_000);
}
