//! The search is held against another judge that knows none of its shortcuts: it tries every order, and every
//! choice of the operations of unknown outcome, with a register of its own.

use checker::register::State;
use checker::{Answer, Call, End, Entry, Event, History, Limits, Operation, Verdict, check};
use test_support::Dice;

/// Whether some order of the calls is right: the slow judge.
fn has_an_order(calls: &[Call<'_>]) -> bool {
    let mut left: Vec<&Call<'_>> = calls.iter().filter(|call| call.end != End::Failed).collect();
    any_order(&mut left, &None)
}

/// What a key holds: a value and its version.
type Held = Option<(Vec<u8>, u64)>;

/// What the judge knows of it: the version only once a write has said it.
type Known = Option<(Vec<u8>, Option<u64>)>;

/// What is known after `call`; `None` if it cannot end so. Where the store is free to choose a version, the judge assumes the one that
/// suits the call.
fn judge(call: &Call<'_>, known: &Known) -> Option<Known> {
    let given = match call.end {
        End::Answered(given) => Some(given),
        End::Unknown => None,
        End::Failed => return None,
    };
    let said = match given {
        Some(Answer::Written { version }) => *version,
        _ => None,
    };
    let expect = match call.operation {
        Operation::CompareAndSet { expect, .. } => Some(*expect),
        _ => None,
    };
    let suitable = match given {
        Some(Answer::Value { version, .. } | Answer::Mismatch { actual: version }) => *version,
        _ => expect.or(said.map(|version| version.saturating_sub(1))),
    };
    let held = known.clone().map(|(value, version)| (value, version.or(suitable).unwrap_or(1_000).max(1)));
    let (answer, next) = execute(call.operation, &held, said.unwrap_or(1).max(1));
    if given.is_some_and(|given| !agrees(given, &answer)) {
        return None;
    }
    let has_compared = matches!(answer, Answer::Written { .. }) && expect.is_some() && held.is_some();
    let is_known = matches!(known, Some((_, Some(_)))) || said.is_some() || has_compared;
    Some(next.map(|(value, version)| (value, is_known.then_some(version))))
}

/// Whether `left` can be put into an order behind `held`, without those of unknown outcome that no answer
/// needs.
fn any_order(left: &mut Vec<&Call<'_>>, held: &Known) -> bool {
    if left.iter().all(|call| call.end == End::Unknown) {
        return true;
    }
    for place in 0..left.len() {
        let call = left[place];
        let is_late = left.iter().any(|other| {
            other.end != End::Unknown && other.completed.is_some_and(|completed| completed < call.invoked)
        });
        if is_late {
            continue;
        }
        if let Some(next) = judge(call, held) {
            left.remove(place);
            let found = any_order(left, &next);
            left.insert(place, call);
            if found {
                return true;
            }
        }
    }
    false
}

/// A register, written down once more: the full answer and what is held afterwards. A new key gets the version `first`.
fn execute(operation: &Operation, held: &Held, first: u64) -> (Answer, Held) {
    let at = held.as_ref().map_or(0, |(_, version)| *version);
    let next = if at == 0 { first } else { at + 1 };
    let write = |value: Vec<u8>| (Answer::written(next), Some((value, next)));
    match operation {
        Operation::Get { .. } => match held {
            None => (Answer::Absent, None),
            Some((value, version)) => (Answer::value(value, *version), held.clone()),
        },
        Operation::Put { value, .. } => write(value.clone()),
        Operation::Append { value, .. } => {
            let mut longer = held.as_ref().map_or(Vec::new(), |(value, _)| value.clone());
            longer.extend(value);
            write(longer)
        }
        Operation::CompareAndSet { expect, value, .. } if *expect == at => write(value.clone()),
        Operation::CompareAndSet { .. } => (Answer::mismatch(at), held.clone()),
        Operation::Delete { .. } => (Answer::deleted(held.is_some()), None),
        Operation::Scan { .. } => panic!("one key is not scanned"),
    }
}

/// Whether the answer `given` says nothing else than the full one.
fn agrees(given: &Answer, full: &Answer) -> bool {
    let is_compatible = |given: &Option<u64>, full: &Option<u64>| given.is_none() || given == full;
    match (given, full) {
        (Answer::Value { value: a, version: given }, Answer::Value { value: b, version: full }) => {
            a == b && is_compatible(given, full)
        }
        (Answer::Written { version: given }, Answer::Written { version: full })
        | (Answer::Mismatch { actual: given }, Answer::Mismatch { actual: full }) => {
            is_compatible(given, full)
        }
        (Answer::Deleted { found: given }, Answer::Deleted { found: full }) => {
            given.is_none() || given == full
        }
        _ => given == full,
    }
}

fn pick<T: Copy>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.within(0..choices.len() as u64) as usize]
}

/// What a random history is made of.
#[derive(Clone, Copy, Debug)]
struct Mix {
    calls: u64,
    /// Of a hundred writes, how many have an unknown outcome.
    unknown: u64,
    /// Of a hundred answers, how many say no version.
    silent: u64,
    /// How many different operations there are to draw from: gets, then appends, then the others.
    kinds: u64,
    /// How far apart operations are, at the most; the farther, the fewer are concurrent.
    spread: u64,
    /// Whether each write has a value of its own, as those of a careful test have.
    unique: bool,
}

/// An operation that took effect at `at`, between its invocation and its reply.
struct Done {
    at: u64,
    invoked: u64,
    completed: u64,
    operation: Operation,
    event: Event,
}

/// A correct store's history of one key: operations execute one at a time, each between its invocation and its reply.
fn correct(dice: &mut Dice, mix: Mix) -> History {
    let mut held: Held = None;
    let mut done = Vec::new();
    let mut at = 1_000;
    for number in 0..mix.calls {
        at += 1 + dice.within(0..mix.spread);
        let letter = pick(dice, &["a", "b", "c"]);
        let value = if mix.unique { format!("{number},") } else { letter.to_string() };
        let operation = match dice.within(0..mix.kinds) {
            0 | 1 => Operation::get("k"),
            2 | 3 => Operation::append("k", value),
            4 => Operation::put("k", value),
            5 => Operation::compare_and_set("k", dice.within(0..4), value),
            _ => Operation::delete("k"),
        };
        let unknown = !operation.is_read() && dice.within(0..100) < mix.unknown;
        let (mut answer, next) = execute(&operation, &held, 1 + number % 3);
        // Of unknown outcome, it took effect at this moment or not at all.
        if !unknown || dice.within(0..2) == 0 {
            held = next;
        }
        if dice.within(0..100) < mix.silent {
            forget(&mut answer);
        }
        let event = if unknown { Event::Info } else { Event::Ok(answer) };
        let (invoked, completed) = (at - dice.within(0..30), at + dice.within(0..30));
        done.push(Done { at, invoked, completed, operation, event });
    }
    assert!(done.iter().all(|it| it.invoked <= it.at && it.at <= it.completed));
    history(done)
}

/// The entries of calls, in the order of their times, each by a process of its own.
fn history(calls: Vec<Done>) -> History {
    let mut entries = Vec::new();
    for (process, call) in (1..).zip(calls) {
        let entry = |time_ns, event| Entry { process, time_ns, node: None, event };
        entries.push(entry(2 * call.invoked, Event::Invoke(call.operation)));
        entries.push(entry(2 * call.completed + 1, call.event));
    }
    #[expect(clippy::disallowed_methods, reason = "the checker shares no code with the product")]
    entries.sort_by_key(|entry| entry.time_ns);
    history_of(entries)
}

fn history_of(entries: Vec<Entry>) -> History {
    let mut history = History::new();
    for entry in entries {
        history.push(entry).expect("each process does one thing");
    }
    history
}

/// Leaves out what an answer need not say.
fn forget(answer: &mut Answer) {
    match answer {
        Answer::Value { version, .. } | Answer::Written { version } => *version = None,
        Answer::Mismatch { actual } => *actual = None,
        Answer::Deleted { found } => *found = None,
        Answer::Absent | Answer::Items(_) => {}
    }
}

/// The same history with one answer that says something else; `None` where there is no answer.
fn mutated(dice: &mut Dice, history: &History) -> Option<History> {
    let mut entries = history.entries().to_vec();
    let answers = entries.iter().enumerate().filter(|(_, entry)| matches!(entry.event, Event::Ok(_)));
    let places: Vec<usize> = answers.map(|(place, _)| place).collect();
    let place = (!places.is_empty()).then(|| pick(dice, &places))?;
    let Event::Ok(answer) = &mut entries[place].event else { panic!("an answer was picked") };
    let other = dice.within(1..5);
    let value = pick(dice, &["a", "b", "ab", "ba", "abc", ""]);
    *answer = match answer.clone() {
        Answer::Value { version, .. } if dice.within(0..2) == 0 => Answer::value(value, version),
        Answer::Value { .. } if dice.within(0..3) == 0 => Answer::Absent,
        Answer::Value { value, .. } => Answer::value(value, other),
        Answer::Absent => Answer::value(value, None),
        Answer::Written { .. } => Answer::written(other),
        Answer::Mismatch { .. } if dice.within(0..2) == 0 => Answer::written(None),
        Answer::Mismatch { .. } => Answer::mismatch(other),
        Answer::Deleted { found } => Answer::deleted(found != Some(true)),
        Answer::Items(_) => panic!("one key is not scanned"),
    };
    Some(history_of(entries))
}

fn found(history: &History) -> bool {
    match check(history, &Limits::default()) {
        Verdict::Linearizable => true,
        Verdict::NotLinearizable(_) => false,
        Verdict::Unknown(exceeded) => panic!("{exceeded}"),
    }
}

/// What is drawn from: with and without versions, unknown outcomes, and anything but appends.
fn mix(dice: &mut Dice, calls: u64) -> Mix {
    Mix {
        calls,
        unknown: pick(dice, &[0, 30, 60]),
        silent: pick(dice, &[0, 50, 100]),
        kinds: pick(dice, &[4, 7]),
        spread: pick(dice, &[1, 8, 30]),
        unique: false,
    }
}

/// A history that a correct store had is linearizable, and the slow judge agrees; with one answer changed,
/// both agree again whether it still is.
#[test]
fn both_judges_agree() {
    let mut dice = Dice::roll("both_judges_agree");
    let (mut right, mut wrong) = (0, 0);
    for round in 0..20_000 {
        let calls = dice.within(1..8);
        let mix = mix(&mut dice, calls);
        let history = correct(&mut dice, mix);
        assert!(has_an_order(&history.calls()), "round {round}: {history:?}");
        assert!(found(&history), "round {round}: {history:?}");
        let Some(mutated) = mutated(&mut dice, &history) else { continue };
        let expected = has_an_order(&mutated.calls());
        assert_eq!(found(&mutated), expected, "round {round}: {mutated:?}");
        if expected {
            right += 1;
        } else {
            wrong += 1;
        }
    }
    assert!(right > 2_000 && wrong > 2_000, "{right} changed histories are right, {wrong} are wrong");
}

/// The prefix of a failure is an order that is right as far as it goes, and nothing that could come next fits
/// behind.
#[test]
fn a_failures_prefix_is_right() {
    let mut dice = Dice::roll("a_failures_prefix_is_right");
    let mut failures = 0;
    for round in 0..4_000 {
        let mix = mix(&mut dice, 7);
        let history = correct(&mut dice, mix);
        let Some(history) = mutated(&mut dice, &history) else { continue };
        let verdict = check(&history, &Limits::default());
        let Some(failure) = verdict.failure() else { continue };
        failures += 1;
        let calls = history.calls();
        let core = &failure.core;
        let mut held: Known = None;
        for (order, &place) in core.prefix.iter().enumerate() {
            let call = &calls[place];
            held = judge(call, &held).unwrap_or_else(|| panic!("round {round}: {history:?}"));
            let late = core.prefix[order + 1..].iter().any(|&later| {
                calls[later].completed.is_some_and(|it| it < call.invoked) && answered(&calls[later])
            });
            assert!(!late, "round {round}: {history:?}");
        }
        assert!(!core.prefix.contains(&core.stuck) && core.candidates.contains(&core.stuck), "round {round}");
        assert_eq!(core.states[0] == State::Absent, held.is_none(), "round {round}: {history:?}");
    }
    assert!(failures > 500, "only {failures} failures");
}

fn answered(call: &Call<'_>) -> bool {
    matches!(call.end, End::Answered(_))
}

/// Long histories of many clients are decided as well, and a wrong answer at the end of a thousand is found;
/// where outcomes are unknown, as long as values only grow.
#[test]
fn long_histories_are_decided() {
    let mut dice = Dice::roll("long_histories_are_decided");
    for (unknown, kinds) in [(0, 4), (0, 7), (3, 4), (3, 7)] {
        let mix = Mix { calls: 1_000, unknown, silent: 20, kinds, spread: 8, unique: true };
        let history = correct(&mut dice, mix);
        assert!(found(&history), "{mix:?}");
        if unknown > 0 && kinds > 4 {
            continue;
        }
        let mut entries = history.entries().to_vec();
        let is_read = |entry: &Entry| matches!(entry.event, Event::Ok(Answer::Value { .. } | Answer::Absent));
        let last = entries.iter().rposition(is_read).expect("some read was answered");
        entries[last].event = Event::Ok(Answer::value("never", None));
        assert!(!found(&history_of(entries)), "{mix:?}");
    }
}
