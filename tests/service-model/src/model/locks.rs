//! One holder per lock, and one person per name.

use super::{Span, Verdict};
use common::sort::SortIndirect;
use std::collections::BTreeMap;
use std::time::Duration;

/// Two accepted messages at most this far apart show that their sender had the name in between. During a longer gap the
/// sender's node can lose its lease and claim the name again.
const MESSAGE_GAP_MAX: Duration = Duration::from_secs(5);

/// An interval during which a client certainly held a lock. It is empty if the reply came too late to rely on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub(crate) lock: String,
    pub(crate) holder: String,
    /// When the client received the lock.
    pub(crate) from: Duration,
    /// When the client sent the release, or when its guarantee ended if that was earlier.
    pub(crate) until: Duration,
    pub(crate) fencing_token: Option<u64>,
}

impl Hold {
    /// The holds of a name that the accepted messages of one connection prove.
    pub(crate) fn of_messages(name: &str, holder: &str, accepted: &[Span]) -> Vec<Self> {
        let series = accepted.chunk_by(|earlier, later| later.received - earlier.sent <= MESSAGE_GAP_MAX);
        let hold = |series: &[Span]| Self {
            lock: name.to_owned(),
            holder: holder.to_owned(),
            from: series[0].received,
            until: series[series.len() - 1].sent,
            fencing_token: None,
        };
        series.map(hold).collect()
    }
}

/// Checks that the holds of each lock do not overlap, and that fencing tokens rise from one to the next.
pub(crate) fn check(holds: &[Hold], handovers_min: usize) -> Verdict {
    let mut holds: Vec<&Hold> = holds.iter().filter(|hold| hold.from < hold.until).collect();
    holds.sort_indirect_by_key(|hold| hold.from);
    let (mut verdict, mut handovers) = (Verdict::default().with_count("holds", holds.len(), 1), 0);
    // For each lock, the hold that ends last among those that have begun.
    let mut latest = BTreeMap::<&str, &Hold>::new();
    for hold in holds {
        let Hold { lock, holder, from, until, fencing_token } = hold;
        if let Some(earlier) = latest.get(lock.as_str()) {
            handovers += 1;
            let both = format!(
                "{} from {:.3?} until {:.3?}, and {holder} from {from:.3?} until {until:.3?}",
                earlier.holder, earlier.from, earlier.until
            );
            if *from < earlier.until {
                verdict.violations.push(format!("{lock} has two holders: {both}"));
            } else if fencing_token.is_some() && *fencing_token <= earlier.fencing_token {
                verdict.violations.push(format!("the fencing token of {lock} does not rise: {both}"));
            }
            if *until < earlier.until {
                continue;
            }
        }
        latest.insert(lock, hold);
    }
    verdict.with_count("changes of holder", handovers, handovers_min)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;

    fn check(holds: &[Hold]) -> Verdict {
        super::check(holds, 1)
    }

    fn hold(lock: &str, from_ms: u64, until_ms: u64) -> Hold {
        let holder = format!("client-{from_ms}");
        Hold { lock: lock.into(), holder, from: ms(from_ms), until: ms(until_ms), fencing_token: None }
    }

    /// Each hold that overlaps another of the same lock is a violation.
    #[test]
    fn two_holders_are_rejected() {
        let verdict = check(&[hold("a", 500, 600), hold("a", 0, 1_000), hold("a", 700, 1_200)]);
        assert_rejects(&verdict, "two holders");
        assert_eq!(verdict.violations.len(), 2);
    }

    /// Holds of different locks may overlap, and a lock that arrived after its guarantee ended proves nothing.
    #[test]
    fn separate_and_empty_holds_are_accepted() {
        assert_accepts(&check(&[
            hold("a", 0, 900),
            hold("b", 0, 900),
            hold("a", 500, 400),
            hold("a", 900, 950),
        ]));
    }

    /// A later holder with a token that is not higher is a violation.
    #[test]
    fn a_falling_token_is_rejected() {
        let with_token = |token, hold| Hold { fencing_token: Some(token), ..hold };
        let history = |second| [with_token(7, hold("a", 0, 10)), with_token(second, hold("a", 20, 30))];
        assert_accepts(&check(&history(8)));
        assert_rejects(&check(&history(7)), "does not rise");
    }

    /// Another person may use a name while its first owner's node is paused, but both may not speak under it afterwards.
    #[test]
    fn two_people_with_one_name_are_rejected() {
        let messages = |sent_ms: &[u64]| sent_ms.iter().map(|ms| span(*ms, ms + 10)).collect::<Vec<_>>();
        let history = |second: &[u64]| {
            let first = Hold::of_messages("ann", "first", &messages(&[0, 1_000, 20_000, 21_000]));
            [first, Hold::of_messages("ann", "second", &messages(second))].concat()
        };
        assert_accepts(&check(&history(&[12_000, 15_000])));
        assert_rejects(&check(&history(&[15_000, 19_000, 20_500])), "two holders");
    }
}
