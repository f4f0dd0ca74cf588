use super::*;
use proptest::prelude::*;
use proptest::test_runner::Config;

const TIMEOUT_MS: u32 = 1_000;
const TOPIC: (&str, u64) = ("orders", 5);

fn producer(epoch: i16) -> Producer {
    Producer { id: 7, epoch }
}

/// A record whose producer has the given epoch and a transaction on one partition, started at time 100.
fn ongoing(epoch: i16) -> TransactionRecord {
    let mut record = TransactionRecord { epoch, ..TransactionRecord::new(7, TIMEOUT_MS) };
    assert_eq!(record.add_partition(producer(epoch), TOPIC, 0, 100), Ok(true));
    record
}

fn decision(record: &TransactionRecord) -> &TransactionDecision {
    let TransactionState::Prepared(decision) = &record.state else { panic!("not prepared: {record:?}") };
    decision
}

fn offsets(partitions: std::ops::Range<u32>, offset: u64) -> PendingOffsets {
    let of_topic = partitions.map(|index| (index, CommittedOffset::new(TOPIC.1, offset, 0))).collect();
    BTreeMap::from([(TOPIC.0.to_owned(), of_topic)])
}

/// A decision can be repeated but not reversed, and the next transaction waits for its markers and has a higher number.
#[test]
fn a_decision_is_final() {
    for is_commit in [true, false] {
        let mut record = ongoing(0);
        assert_eq!(record.add_partition(producer(0), TOPIC, 0, 150), Ok(false));
        assert_eq!(record.end(producer(0), is_commit, 200), Ok(()));
        let decided = record.clone();
        assert_eq!(record.end(producer(0), is_commit, 300), Ok(()));
        assert_eq!(record.end(producer(0), !is_commit, 300), Err(TransactionRejection::InvalidState));
        assert_eq!(record.add_partition(producer(0), TOPIC, 1, 300), Err(TransactionRejection::Unfinished));
        assert_eq!(record.init_producer(None, None, TIMEOUT_MS, 300), Err(TransactionRejection::Unfinished));
        record.abort_if_timed_out(u64::MAX);
        assert_eq!(record, decided);

        record.complete();
        assert_eq!(record.end(producer(0), is_commit, 400), Ok(()));
        assert_eq!(record.end(producer(0), !is_commit, 400), Err(TransactionRejection::InvalidState));
        assert_eq!(record.add_partition(producer(0), TOPIC, 0, 400), Ok(true));
        assert_eq!((decided.number, record.number), (1, 2));
    }
}

/// A producer that starts aborts the transaction of its predecessor, which can do nothing afterwards.
#[test]
fn a_new_producer_fences_the_old_one() {
    let mut record = ongoing(3);
    assert_eq!(record.init_producer(None, None, TIMEOUT_MS, 200), Ok(()));
    assert_eq!((record.producer(), record.transaction_id().producer), (producer(4), producer(3)));
    assert_eq!((decision(&record).is_commit, decision(&record).marker_epoch), (false, 4));
    record.complete();
    assert_eq!(record.end(producer(3), true, 300), Err(TransactionRejection::Fenced));
    assert_eq!(record.add_group(producer(3), "g", 300), Err(TransactionRejection::Fenced));
    assert_eq!(record.add_offsets(producer(3), "g", &offsets(0..1, 1)), Err(TransactionRejection::Fenced));
    assert_eq!(
        record.init_producer(Some(producer(3)), None, TIMEOUT_MS, 300),
        Err(TransactionRejection::Fenced)
    );
    assert_eq!(
        record.end(Producer { id: 8, epoch: 4 }, true, 300),
        Err(TransactionRejection::UnknownProducer)
    );
}

/// A repeated request for an epoch bump gets the same epoch, until another producer takes over.
#[test]
fn an_epoch_bump_can_be_repeated() {
    let mut record = ongoing(3);
    for _ in 0..2 {
        assert_eq!(record.init_producer(Some(producer(3)), None, TIMEOUT_MS, 200), Ok(()));
        assert_eq!(record.producer(), producer(4));
    }
    record.complete();
    assert_eq!(record.init_producer(None, None, TIMEOUT_MS, 300), Ok(()));
    for epoch in [3, 4] {
        assert_eq!(
            record.init_producer(Some(producer(epoch)), None, TIMEOUT_MS, 400),
            Err(TransactionRejection::Fenced)
        );
    }
}

/// After the last epoch comes a new producer id, and the markers still fence the old one.
#[test]
fn exhausted_epochs_give_a_new_producer_id() {
    let (mut record, last) = (ongoing(EPOCH_MAX), producer(EPOCH_MAX));
    assert_eq!(record.init_producer(Some(last), Some(9), TIMEOUT_MS, 200), Ok(()));
    assert_eq!(record.init_producer(Some(last), None, TIMEOUT_MS, 200), Ok(()));
    assert_eq!(record.producer(), Producer { id: 9, epoch: 0 });
    assert_eq!((record.transaction_id().producer, decision(&record).marker_epoch), (last, i16::MAX));
}

/// The timeout counts from the start of the transaction. The producer goes on only with a new epoch.
#[test]
fn a_timeout_aborts_and_fences() {
    let mut record = ongoing(0);
    assert_eq!(record.add_partition(producer(0), TOPIC, 1, 900), Ok(true));
    record.abort_if_timed_out(1_099);
    assert!(record.open().is_some());
    record.abort_if_timed_out(1_100);
    assert_eq!((decision(&record).is_commit, decision(&record).marker_epoch), (false, 1));
    record.complete();
    assert_eq!(record.add_partition(producer(0), TOPIC, 0, 1_200), Err(TransactionRejection::Fenced));
    assert_eq!(record.end(producer(0), true, 1_200), Err(TransactionRejection::Fenced));
    assert_eq!(record.init_producer(Some(producer(0)), None, TIMEOUT_MS, 1_200), Ok(()));
    assert_eq!(record.add_partition(producer(1), TOPIC, 0, 1_300), Ok(true));
}

/// Offsets need their group in the transaction, replace earlier ones, and are bounded. Without partitions, no markers
/// are due.
#[test]
fn offsets_belong_to_the_open_transaction() {
    let mut record = TransactionRecord::new(7, TIMEOUT_MS);
    assert_eq!(record.end(producer(0), true, 0), Err(TransactionRejection::InvalidState));
    assert_eq!(record.add_group(producer(0), "g", 0), Ok(()));
    assert_eq!(
        record.add_offsets(producer(0), "other", &offsets(0..1, 1)),
        Err(TransactionRejection::InvalidState)
    );
    for offset in [1, 2] {
        assert_eq!(record.add_offsets(producer(0), "g", &offsets(0..1000, offset)), Ok(()));
    }
    assert_eq!(record.open().unwrap().groups["g"], offsets(0..1000, 2));
    assert_eq!(
        record.clone().add_offsets(producer(0), "g", &offsets(1000..1001, 1)),
        Err(TransactionRejection::TooLarge)
    );
    let added = (0..GROUPS_MAX).map(|group| record.add_group(producer(0), &group.to_string(), 0));
    assert_eq!(added.filter(Result::is_err).count(), 1);

    assert_eq!(record.end(producer(0), true, 0), Ok(()));
    assert_eq!(record.state, TransactionState::Complete { is_commit: true });
    assert_eq!(
        record.add_offsets(producer(0), "g", &offsets(0..1, 1)),
        Err(TransactionRejection::InvalidState)
    );
}

/// The stored form does not change.
#[test]
fn the_stored_form_is_stable() {
    let mut record = ongoing(3);
    record.init_producer(Some(producer(3)), None, TIMEOUT_MS, 200).unwrap();
    let stored = concat!(
        r#"{"producer_id":7,"epoch":4,"bumped_from":[7,3],"has_timed_out":false,"timeout_ms":1000,"number":1,"#,
        r#""state":{"prepared":{"is_commit":false,"producer_id":7,"epoch":3,"marker_epoch":4,"started_ms":100,"#,
        r#""decided_ms":200,"topics":[{"name":"orders","id":5,"indexes":[0]}]}}}"#
    );
    assert_eq!(service_recipes::to_json(&record), stored);
    assert_eq!(service_recipes::from_json(stored.as_bytes()), Some(record));
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

    /// Whatever current and earlier producers send, a transaction has one outcome, only its own producer commits it, and
    /// it ends only through its markers.
    #[test]
    fn no_order_of_requests_changes_an_outcome(steps in prop::collection::vec((0..8_u8, 0..3_usize), 0..80)) {
        let mut record = TransactionRecord { epoch: EPOCH_MAX - 3, ..TransactionRecord::new(7, TIMEOUT_MS) };
        let mut producers = vec![record.producer()];
        let mut outcomes = BTreeMap::new();
        for (now_ms, (step, age)) in (0..).step_by(300).zip(steps) {
            let (before, sender) = (record.clone(), producers[producers.len().saturating_sub(1 + age)]);
            let new_id = record.is_epoch_exhausted().then_some(record.producer_id + 1);
            let result = match step {
                0 => record.init_producer(None, new_id, TIMEOUT_MS, now_ms),
                1 => record.init_producer(Some(sender), new_id, TIMEOUT_MS, now_ms),
                2 | 3 => record.add_partition(sender, TOPIC, 0, now_ms).map(drop),
                4 | 5 => record.end(sender, step == 4, now_ms),
                6 => { record.abort_if_timed_out(now_ms); Ok(()) }
                _ => { record.complete(); Ok(()) }
            };
            prop_assert!(record.epoch <= EPOCH_MAX && record.number >= before.number);
            if result.is_err() || (step != 7 && matches!(before.state, TransactionState::Prepared(_))) {
                prop_assert_eq!(&record, &before);
            }
            if before.open().is_some() && record.open().is_none() {
                prop_assert_eq!(record.transaction_id(), before.transaction_id());
                prop_assert_eq!(decision(&record).is_commit, step == 4 && sender == before.producer());
            }
            if let Some(outcome) = record.outcome() {
                prop_assert_eq!(*outcomes.entry(record.number).or_insert(outcome), outcome);
            }
            if record.producer() != before.producer() {
                prop_assert!(!producers.contains(&record.producer()));
                producers.push(record.producer());
            }
        }
    }
}
