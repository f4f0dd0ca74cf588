//! Each message of a persistent topic is delivered as promised, to a named subscriber and to a consumer group.
//!
//! The topic retains messages for longer than any subscriber lags, so none may be lost. Each message has a unique payload.

use super::{Span, Verdict, at_least};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a member of a group has to acknowledge a message before another member receives it.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(30);

/// The most unacknowledged messages that a member of a group receives by default.
pub(crate) const IN_FLIGHT_MAX: usize = 8;

/// All publishes by their payloads.
pub(crate) type Publishes = BTreeMap<String, Publish>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Publish {
    pub(crate) sent: Duration,
    /// The number in the acknowledgement; `None` if the outcome is unknown.
    pub(crate) number: Option<u64>,
}

/// What one connection received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscription {
    /// When the client sent `SUB`.
    pub(crate) opened: Duration,
    pub(crate) deliveries: Vec<Delivery>,
    /// The sum of the counts in `LOST` lines.
    pub(crate) lost: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    pub(crate) number: u64,
    pub(crate) payload: String,
    pub(crate) received: Duration,
    pub(crate) ack_sent: Option<Duration>,
    pub(crate) ack_confirmed: Option<Duration>,
}

/// The payloads of acknowledged publishes that no subscription has received.
pub(crate) fn undelivered<'a>(publishes: &'a Publishes, subscriptions: &[Subscription]) -> Vec<&'a String> {
    let delivered: BTreeSet<&String> =
        deliveries(subscriptions).map(|delivery| &delivery.payload).collect_set();
    let acknowledged = publishes.iter().filter(|(_, publish)| publish.number.is_some());
    acknowledged.map(|(payload, _)| payload).filter(|payload| !delivered.contains(payload)).collect()
}

/// Checks the successive subscriptions of one named subscriber. Each delivers in order and without a gap, and resumes after the
/// subscriber's acknowledgements.
pub(crate) fn check_subscriber(publishes: &Publishes, subscriptions: &[Subscription]) -> Verdict {
    let mut violations = check_at_least_once(publishes, subscriptions);
    let mut resumptions = 0;
    for (index, Subscription { opened, deliveries: received, .. }) in subscriptions.iter().enumerate() {
        for pair in received.windows(2).filter(|pair| pair[1].number != pair[0].number + 1) {
            let (before, after, at) = (pair[0].number, pair[1].number, pair[1].received);
            violations.push(format!("#{after} follows #{before} at {at:.2?}"));
        }
        let Some(first) = received.first().map(|delivery| delivery.number) else { continue };
        let last_with = |ack: fn(&Delivery) -> Option<Duration>| {
            let acknowledged = deliveries(&subscriptions[..index]).filter(|delivery| ack(delivery).is_some());
            acknowledged.map(|delivery| delivery.number).max().unwrap_or(0)
        };
        let (confirmed, sent) =
            (last_with(|delivery| delivery.ack_confirmed), last_with(|delivery| delivery.ack_sent));
        resumptions += usize::from(confirmed > 0);
        if !(confirmed + 1..=sent + 1).contains(&first) {
            violations.push(format!(
                "the subscription at {opened:.2?} resumes with #{first}: #{confirmed} was confirmed and #{sent} acknowledged"
            ));
        }
    }
    Verdict::from_iter(violations).with_count("deliveries", deliveries(subscriptions).count(), 5).with_count(
        "resumed subscriptions",
        resumptions,
        1,
    )
}

/// Checks the subscriptions of all members of one group.
pub(crate) fn check_group(publishes: &Publishes, subscriptions: &[Subscription]) -> Verdict {
    let mut violations = check_at_least_once(publishes, subscriptions);
    let mut by_payload = BTreeMap::<&String, Vec<&Delivery>>::new();
    for delivery in deliveries(subscriptions) {
        by_payload.entry(&delivery.payload).or_default().push(delivery);
    }
    for (payload, deliveries) in &mut by_payload {
        deliveries.sort_indirect_by_key(|delivery| delivery.received);
        violations
            .extend(publishes.get(*payload).and_then(|publish| check_redeliveries(publish, deliveries)));
    }
    violations
        .extend(subscriptions.iter().filter_map(|subscription| check_in_flight(publishes, subscription)));
    let count = deliveries(subscriptions).count();
    Verdict::from_iter(violations).with_count("deliveries", count, 5).with_count(
        "redeliveries",
        count - by_payload.len(),
        0,
    )
}

fn deliveries(subscriptions: &[Subscription]) -> impl Iterator<Item = &Delivery> {
    subscriptions.iter().flat_map(|subscription| &subscription.deliveries)
}

/// Every acknowledged publish arrives, under one number, and nothing else does.
fn check_at_least_once(publishes: &Publishes, subscriptions: &[Subscription]) -> Vec<String> {
    let missing = undelivered(publishes, subscriptions).into_iter();
    let mut violations: Vec<String> =
        missing.map(|payload| format!("{payload} was never delivered")).collect();
    for Subscription { opened, lost, .. } in subscriptions.iter().filter(|subscription| subscription.lost > 0)
    {
        violations
            .push(format!("the subscription at {opened:.2?} lost {lost} messages within their retention"));
    }
    let mut numbers = BTreeMap::new();
    for Delivery { number, payload, .. } in deliveries(subscriptions) {
        let first_number = *numbers.entry(payload).or_insert(*number);
        if publishes.get(payload).is_none_or(|publish| publish.number.unwrap_or(first_number) != *number) {
            violations.push(format!("{payload} was not published as #{number}"));
        }
    }
    violations
}

/// The driver does not see when a node assigned a message, since a paused node sends it much later. It knows a lower bound: the
/// first assignment follows the publish, and each further one follows the previous one by the timeout.
fn check_redeliveries(publish: &Publish, deliveries: &[&Delivery]) -> Option<String> {
    let confirmed = deliveries.iter().filter_map(|delivery| delivery.ack_confirmed).min();
    let mut earliest_assignment = publish.sent;
    for Delivery { payload, received, .. } in deliveries.iter().skip(1) {
        earliest_assignment += at_least(ACK_TIMEOUT);
        let span = Span { sent: publish.sent, received: *received };
        if *received < earliest_assignment {
            return Some(format!("{payload} was redelivered within the acknowledgement timeout: {span}"));
        }
        if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed < earliest_assignment) {
            return Some(format!(
                "{payload} was redelivered after its confirmation at {confirmed:.2?}: {span}"
            ));
        }
    }
    None
}

/// Counts the messages that are certainly in flight: the member has not sent their acknowledgement, and they cannot have timed out.
fn check_in_flight(publishes: &Publishes, subscription: &Subscription) -> Option<String> {
    let mut in_flight = Vec::<&Delivery>::new();
    for delivery in &subscription.deliveries {
        let now = delivery.received;
        in_flight.push(delivery);
        in_flight.retain(|earlier| {
            let timeout = publishes.get(&earlier.payload).map(|publish| publish.sent + at_least(ACK_TIMEOUT));
            earlier.ack_sent.is_none_or(|sent| now < sent) && timeout.is_some_and(|timeout| now < timeout)
        });
        if in_flight.len() > IN_FLIGHT_MAX {
            return Some(format!("a member has more than {IN_FLIGHT_MAX} messages in flight at {now:.2?}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;

    /// Messages 1 to `count`, all published at 0 ms.
    fn published(count: u64) -> Publishes {
        (1..=count)
            .map(|number| (format!("m{number}"), Publish { sent: ms(0), number: Some(number) }))
            .collect()
    }

    fn unacknowledged(number: u64, received_ms: u64) -> Delivery {
        let (payload, received) = (format!("m{number}"), ms(received_ms));
        Delivery { number, payload, received, ack_sent: None, ack_confirmed: None }
    }

    fn confirmed(number: u64, received_ms: u64) -> Delivery {
        let (ack_sent, ack_confirmed) = (Some(ms(received_ms + 1)), Some(ms(received_ms + 2)));
        Delivery { ack_sent, ack_confirmed, ..unacknowledged(number, received_ms) }
    }

    fn subscriptions<const N: usize>(deliveries: [Vec<Delivery>; N]) -> [Subscription; N] {
        deliveries.map(|deliveries| Subscription { deliveries, ..Subscription::default() })
    }

    /// A message that is missing, reported lost, invented or renumbered is a violation. An unknown publish may be missing.
    #[test]
    fn lost_and_invented_messages_are_rejected() {
        let one = subscriptions([vec![confirmed(1, 10)]]);
        let mut publishes = published(2);
        assert_rejects(&check_group(&publishes, &one), "m2 was never delivered");
        publishes.insert("m2".into(), Publish { sent: ms(0), number: None });
        assert_accepts(&check_group(&publishes, &one));
        assert_rejects(&check_group(&publishes, &[Subscription { lost: 1, ..one[0].clone() }]), "lost 1");
        assert_rejects(&check_group(&published(0), &one), "not published");
        let renumbered = subscriptions([vec![Delivery { number: 2, ..confirmed(1, 10) }]]);
        assert_rejects(&check_group(&published(1), &renumbered), "not published as #2");
    }

    /// A subscriber receives messages in order, and resumes between its confirmed and its sent acknowledgements.
    #[test]
    fn disorder_and_wrong_resumption_are_rejected() {
        let swapped = subscriptions([vec![confirmed(1, 10), confirmed(3, 20), confirmed(2, 30)]]);
        assert_rejects(&check_subscriber(&published(3), &swapped), "#3 follows #1");
        let resume_with = |first| {
            let unconfirmed = Delivery { ack_confirmed: None, ..confirmed(2, 20) };
            let earlier = vec![confirmed(1, 10), unconfirmed, unacknowledged(3, 30)];
            let later = (first..=4).map(|number| confirmed(number, 100)).collect();
            check_subscriber(&published(4), &subscriptions([earlier, later]))
        };
        assert_rejects(&resume_with(1), "resumes with #1");
        assert_accepts(&resume_with(2));
        assert_accepts(&resume_with(3));
        assert_rejects(&resume_with(4), "resumes with #4");
    }

    /// A group receives a message again only after the timeout, and not after a timely acknowledgement.
    #[test]
    fn needless_redelivery_is_rejected() {
        let twice = |first, second| check_group(&published(1), &subscriptions([vec![first], vec![second]]));
        assert_accepts(&twice(unacknowledged(1, 10), confirmed(1, 30_100)));
        // A paused node hands over its copy after another member has finished the message.
        assert_accepts(&twice(unacknowledged(1, 50_000), confirmed(1, 30_100)));
        assert_rejects(
            &twice(unacknowledged(1, 10), confirmed(1, 29_000)),
            "within the acknowledgement timeout",
        );
        assert_rejects(&twice(confirmed(1, 10), confirmed(1, 31_000)), "after its confirmation");
    }

    /// A member with more unacknowledged messages than the limit is a violation.
    #[test]
    fn hoarding_is_rejected() {
        let receive = |count: usize, delivery: fn(u64, u64) -> Delivery| {
            let deliveries = (1..=count as u64).map(|number| delivery(number, number * 10)).collect();
            check_group(&published(count as u64), &subscriptions([deliveries]))
        };
        assert_accepts(&receive(IN_FLIGHT_MAX, unacknowledged));
        assert_accepts(&receive(IN_FLIGHT_MAX + 1, confirmed));
        assert_rejects(&receive(IN_FLIGHT_MAX + 1, unacknowledged), "in flight");
    }
}
