//! Histories of a partitioned log: correct ones pass, and each anomaly is reported with nothing else beside it.

use checker::partitioned_log::Isolation::{ReadCommitted, ReadUncommitted};
use checker::partitioned_log::Scope::{External, Internal};
use checker::partitioned_log::{Anomaly, Event, Isolation, check};

/// Builds a history of partition 0. Unless a test says otherwise, producer 0 sends and consumer 0 of group `g` polls.
#[derive(Clone, Default)]
struct History(Vec<Event>);

impl History {
    /// Values 10, 11, … acknowledged at offsets 0, 1, ….
    fn with_records(count: u64) -> Self {
        (0..count).fold(Self::default(), |history, offset| history.send(10 + offset).ack(offset, 10 + offset))
    }

    fn then(mut self, event: Event) -> Self {
        self.0.push(event);
        self
    }

    fn send(self, value: u64) -> Self {
        self.send_by(0, value)
    }

    fn send_by(self, producer: u32, value: u64) -> Self {
        self.then(Event::Send { producer, partition: 0, value, transaction: None, source: None })
    }

    fn send_in(self, transaction: u64, value: u64) -> Self {
        self.then(Event::Send {
            producer: 0,
            partition: 0,
            value,
            transaction: Some(transaction),
            source: None,
        })
    }

    /// Transaction `value` writes `value` to partition 1 as the result of `source`, and stays open.
    fn process(self, source: u64, offset: u64, value: u64) -> Self {
        let (transaction, source) = (Some(value), Some(source));
        self.then(Event::Send { producer: 1, partition: 1, value, transaction, source }).ack(offset, value)
    }

    fn ack(self, offset: u64, value: u64) -> Self {
        self.then(Event::Ack { value, offset })
    }

    fn request_commit(self, transaction: u64) -> Self {
        self.then(Event::Commit { transaction })
    }

    fn commit(self, transaction: u64) -> Self {
        self.request_commit(transaction).then(Event::Committed { transaction })
    }

    fn abort(self, transaction: u64) -> Self {
        self.then(Event::Aborted { transaction })
    }

    fn assign(self) -> Self {
        self.then(Event::Assign { group: group(), consumer: 0, partition: 0 })
    }

    fn commit_offset(self, offset: u64) -> Self {
        self.then(Event::OffsetCommitted { group: group(), partition: 0, offset })
    }

    fn poll(self, records: &[(u64, u64)]) -> Self {
        self.poll_by("g", ReadCommitted, records)
    }

    fn poll_by(self, group: &str, isolation: Isolation, records: &[(u64, u64)]) -> Self {
        let (group, records) = (group.to_owned(), records.to_vec());
        self.then(Event::Poll { group, consumer: 0, isolation, partition: 0, records })
    }

    fn anomalies(&self) -> Vec<Anomaly> {
        check(&self.0)
    }
}

fn group() -> String {
    "g".to_owned()
}

#[test]
fn a_send_without_an_acknowledgement_may_or_may_not_take_effect() {
    let history = History::with_records(1).send(11).send(12).poll(&[(0, 10), (1, 12)]);
    assert_eq!(history.anomalies(), []);
}

#[test]
fn a_consumer_may_read_uncommitted_offsets_again_after_an_assignment() {
    let history = History::with_records(2).assign().poll(&[(0, 10), (1, 11)]).commit_offset(1);
    assert_eq!(history.assign().poll(&[(1, 11)]).anomalies(), []);
}

#[test]
fn markers_and_aborted_records_are_not_skips() {
    let history = History::default().send_in(1, 10).ack(0, 10).commit(1).send_in(2, 11).ack(2, 11).abort(2);
    let history = history.send(12).ack(4, 12).poll(&[(0, 10), (4, 12)]);
    assert_eq!(history.poll_by("all", ReadUncommitted, &[(0, 10), (2, 11), (4, 12)]).anomalies(), []);
}

#[test]
fn a_commit_without_a_reply_may_or_may_not_take_effect() {
    let history = History::default().send_in(1, 10).ack(0, 10).request_commit(1).send(11).ack(2, 11);
    assert_eq!(history.clone().poll(&[(0, 10), (2, 11)]).anomalies(), []);
    assert_eq!(history.poll(&[(2, 11)]).anomalies(), []);
}

#[test]
fn lost_write() {
    let lost = [Anomaly::LostWrite { group: group(), partition: 0, offset: 0, value: 10 }];
    assert_eq!(History::with_records(2).poll(&[(1, 11)]).anomalies(), lost);
    let read_before = History::with_records(2).poll_by("early", ReadCommitted, &[(0, 10), (1, 11)]);
    assert_eq!(read_before.poll(&[(1, 11)]).anomalies(), lost);
}

#[test]
fn unseen_write() {
    let unseen = Anomaly::UnseenWrite { group: group(), partition: 0, offset: 1, value: 11 };
    assert_eq!(History::with_records(2).poll(&[(0, 10)]).anomalies(), [unseen]);
}

#[test]
fn duplicate() {
    let duplicate = Anomaly::Duplicate { partition: 0, value: 10, offsets: [0, 1] };
    assert_eq!(History::with_records(1).poll(&[(0, 10), (1, 10)]).anomalies(), [duplicate]);
}

#[test]
fn inconsistent_offset() {
    let inconsistent = Anomaly::InconsistentOffset { partition: 0, offset: 0, values: [10, 11] };
    assert_eq!(History::with_records(1).send_by(1, 11).ack(0, 11).anomalies(), [inconsistent]);
}

#[test]
fn phantom() {
    assert_eq!(History::default().poll(&[(0, 10)]).anomalies(), [Anomaly::Phantom { value: 10 }]);
    let elsewhere = Event::Send { producer: 0, partition: 1, value: 10, transaction: None, source: None };
    assert_eq!(History(vec![elsewhere]).poll(&[(0, 10)]).anomalies(), [Anomaly::Phantom { value: 10 }]);
}

#[test]
fn offset_gap() {
    let gap = |first, missing, markers| [Anomaly::OffsetGap { partition: 0, first, missing, markers }];
    assert_eq!(History::default().send(10).ack(1, 10).anomalies(), gap(0, 1, 0));
    assert_eq!(History::with_records(2).send(12).ack(5, 12).anomalies(), gap(2, 3, 0));
    let two_markers = History::default().send_in(1, 10).ack(0, 10).commit(1).send(11).ack(3, 11);
    assert_eq!(two_markers.anomalies(), gap(1, 2, 1));
}

/// The transaction was abandoned, aborted, or aborted after its commit had failed.
#[test]
fn aborted_read() {
    let open = History::default().send_in(1, 10).ack(0, 10);
    for history in [open.clone(), open.clone().abort(1), open.request_commit(1).abort(1)] {
        let aborted = Anomaly::AbortedRead { group: group(), value: 10, transaction: 1 };
        assert_eq!(history.poll(&[(0, 10)]).anomalies(), [aborted]);
    }
}

#[test]
fn precommitted_read() {
    let early = Anomaly::PrecommittedRead { group: group(), value: 10, transaction: 1 };
    assert_eq!(History::default().send_in(1, 10).poll(&[(0, 10)]).commit(1).anomalies(), [early]);
}

/// One visible record proves a commit whose reply was lost, so the others must be there too.
#[test]
fn torn_transaction() {
    let history = History::default().send_in(1, 10).send_in(1, 11).request_commit(1).poll(&[(0, 10)]);
    assert_eq!(history.anomalies(), [Anomaly::TornTransaction { transaction: 1, value: 11 }]);
    let unseen = Anomaly::UnseenWrite { group: group(), partition: 0, offset: 1, value: 11 };
    assert_eq!(history.ack(1, 11).anomalies(), [unseen]);
}

/// The group reads the record later, so only the skip remains.
#[test]
fn poll_skips() {
    let skip = |scope| [Anomaly::PollSkip { scope, group: group(), partition: 0, from: 0, to: 2 }];
    let internal = History::with_records(3).poll(&[(0, 10), (2, 12)]);
    assert_eq!(internal.assign().poll(&[(1, 11)]).anomalies(), skip(Internal));
    let external = History::with_records(3).poll(&[(0, 10)]).poll(&[(2, 12)]);
    assert_eq!(external.assign().poll(&[(1, 11)]).anomalies(), skip(External));
}

#[test]
fn nonmonotonic_polls() {
    let back = |scope, to| [Anomaly::NonmonotonicPoll { scope, group: group(), partition: 0, from: 1, to }];
    assert_eq!(History::with_records(2).poll(&[(1, 11), (0, 10)]).anomalies(), back(Internal, 0));
    let repeated = History::with_records(2).poll(&[(0, 10), (1, 11)]).poll(&[(1, 11)]);
    assert_eq!(repeated.anomalies(), back(External, 1));
}

/// The offsets may come from acknowledgements or from polls.
#[test]
fn nonmonotonic_sends() {
    let back = |scope| [Anomaly::NonmonotonicSend { scope, producer: 0, partition: 0, from: 1, to: 0 }];
    let internal = History::default().send_in(1, 10).send_in(1, 11).ack(1, 10).ack(0, 11);
    assert_eq!(internal.anomalies(), back(Internal));
    assert_eq!(History::default().send(10).send(11).poll(&[(0, 11), (1, 10)]).anomalies(), back(External));
}

#[test]
fn stale_send() {
    let concurrent = History::default().send(10).send_by(1, 11).ack(1, 10).ack(0, 11);
    assert_eq!(concurrent.anomalies(), []);
    let stale = Anomaly::StaleSend { partition: 0, value: 11, offset: 0, acknowledged: 1 };
    assert_eq!(History::default().send(10).ack(1, 10).send_by(1, 11).ack(0, 11).anomalies(), [stale]);
}

#[test]
fn lost_offset_commit() {
    let history =
        History::with_records(2).poll(&[(0, 10), (1, 11)]).commit_offset(2).assign().poll(&[(1, 11)]);
    let lost = Anomaly::LostOffsetCommit { group: group(), partition: 0, committed: 2, resumed: 1 };
    assert_eq!(history.anomalies(), [lost]);
}

#[test]
fn not_exactly_once() {
    let first = History::with_records(3).process(10, 0, 20);
    assert_eq!(first.clone().abort(20).process(10, 2, 21).commit(21).anomalies(), []);
    let twice = first.clone().commit(20).process(10, 2, 21).commit(21);
    assert_eq!(twice.anomalies(), [Anomaly::NotExactlyOnce { value: 10, count: 2 }]);
    let never = first.abort(20).process(11, 2, 21).commit(21);
    assert_eq!(never.anomalies(), [Anomaly::NotExactlyOnce { value: 10, count: 0 }]);
}

/// A misspelt field must not turn a transactional record into a plain one.
#[test]
fn events_are_parsed_strictly() {
    let parse = |field| {
        let line = format!(r#"{{"type":"send","producer":0,"partition":0,"value":10,"{field}":1}}"#);
        serde_json::from_str::<Event>(&line).ok()
    };
    assert_eq!(parse("transaction"), History::default().send_in(1, 10).0.pop());
    assert_eq!(parse("txn"), None);
}
