//! Each node's share: the fraction of all keys that it should hold.
//!
//! Shares follow the weights, and sum to the replication factor. Two rules of replica placement limit them: a node holds at most one
//! replica of a group, and a group spreads evenly over the zones.

use proto::{ClusterMap, GroupId, GroupView, NodeId, NodeView};
use std::collections::BTreeMap;

/// Enough to find a factor between 2⁻⁴² and 2¹⁰ to ten digits.
const BISECTION_STEPS: usize = 90;

pub(super) fn data_groups(map: &ClusterMap) -> impl Iterator<Item = &GroupView> {
    map.groups.iter().filter(|view| view.group != GroupId::CONTROLLER)
}

/// The shares of `nodes`, one map for each zone.
pub(super) fn shares_by_zone<'a>(
    nodes: impl Iterator<Item = &'a NodeView>,
    replicas: u32,
) -> Vec<BTreeMap<NodeId, f64>> {
    let mut zones: BTreeMap<&str, Vec<&NodeView>> = BTreeMap::new();
    nodes.for_each(|view| zones.entry(&view.spec.zone).or_default().push(view));
    let fits =
        |each: &usize| zones.values().map(|nodes| nodes.len().min(*each)).sum::<usize>() <= replicas as usize;
    // A zone with enough nodes has this many replicas of each group, or one more.
    let each = (0..=replicas as usize).rfind(fits).unwrap_or(0);
    let claim = |nodes: &Vec<&NodeView>| BoundedWeight {
        weight: nodes.iter().map(|view| f64::from(view.spec.weight)).sum(),
        share_min: nodes.len().min(each) as f64,
        share_max: nodes.len().min(each + 1) as f64,
    };
    let zone_shares = apportion(f64::from(replicas), zones.values().map(claim).collect());
    let within_zone = |(nodes, total): (&Vec<&NodeView>, f64)| {
        let claim = |view: &&NodeView| BoundedWeight {
            weight: f64::from(view.spec.weight),
            share_min: 0.0,
            share_max: 1.0,
        };
        nodes.iter().map(|view| view.node).zip(apportion(total, nodes.iter().map(claim).collect())).collect()
    };
    zones.values().zip(zone_shares).map(within_zone).collect()
}

struct BoundedWeight {
    weight: f64,
    share_min: f64,
    share_max: f64,
}

/// Divides `total` in proportion to the weights, within the bounds.
fn apportion(total: f64, claims: Vec<BoundedWeight>) -> Vec<f64> {
    let shares =
        |factor: f64| claims.iter().map(move |it| (it.weight * factor).clamp(it.share_min, it.share_max));
    let (mut low, mut high) = (0.0, total);
    for _ in 0..BISECTION_STEPS {
        let middle = f64::midpoint(low, high);
        if shares(middle).sum::<f64>() < total {
            low = middle;
        } else {
            high = middle;
        }
    }
    shares(high).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::spec;
    use proto::NodeState;

    fn percentages(nodes: &[(&str, u32)], replicas: u32) -> Vec<u32> {
        let view = |(id, &(zone, weight)): (u64, &(&str, u32))| NodeView {
            node: NodeId(id),
            spec: spec(id, zone, weight),
            state: NodeState::Up,
        };
        let views: Vec<NodeView> = (1..).zip(nodes).map(view).collect();
        shares_by_zone(views.iter(), replicas)
            .into_iter()
            .flatten()
            .map(|(_, share)| (share * 100.0).round() as u32)
            .collect()
    }

    /// Shares follow the weights, but no node holds more than everything, and zones come before weights.
    #[test]
    fn shares_follow_weights_and_zones() {
        assert_eq!(percentages(&[("", 1); 2], 3), [100; 2]);
        assert_eq!(percentages(&[("", 1); 4], 3), [75; 4]);
        assert_eq!(percentages(&[("", u32::MAX); 5], 3), [60; 5]);
        assert_eq!(percentages(&[("", 1), ("", 3)], 1), [25, 75]);
        assert_eq!(percentages(&[("", 100), ("", 1), ("", 1), ("", 1), ("", 1)], 3), [100, 50, 50, 50, 50]);
        assert_eq!(percentages(&[("a", 1), ("a", 1), ("b", 1), ("c", 1)], 3), [50, 50, 100, 100]);
        assert_eq!(percentages(&[("a", 1), ("a", 1), ("b", 1), ("b", 1)], 3), [75; 4]);
    }
}
