//! The points of each scaling series and their memory estimates.

use crate::cluster::NODES;
use crate::keys::shared_key;
use clap::ValueEnum;
use serde::Serialize;

/// Defaults for the parameters that a series does not vary.
const KEYS: u64 = 10_000;
const VALUE_BYTES: u64 = 256;
const GROUPS: u64 = 1;
const IN_FLIGHT: u64 = 256;

/// Caps on stored and in-flight bytes as values grow, so that large values need no more memory than small ones.
const DATA_BYTES_MAX: u64 = 64 << 20;
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;

/// The nodes' defaults, which the largest points exceed.
const DEFAULT_VALUE_BYTES_MAX: u64 = 1 << 20;
const DEFAULT_SHARDS: u64 = 256;
const DEFAULT_CONNECTIONS_MAX: u64 = 4_096;

/// Estimated peak memory of a node: a base for its log and requests in flight (measured at up to 300 MiB with large
/// values), plus overhead per key (measured at up to 145 bytes).
const NODE_BYTES: u64 = 384 << 20;
const KEY_BYTES: u64 = 192;

/// The parameter that a series varies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ScalingSeries {
    /// The values' size.
    ValueSize,
    /// The number of keys; also measures recovery after all nodes are killed.
    DataSet,
    /// How many groups the keys are spread over.
    Groups,
    /// How many operations are in flight.
    Clients,
    /// How many watchers follow the keys.
    Watchers,
}

impl ScalingSeries {
    /// In results and titles.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ValueSize => "value size",
            Self::DataSet => "data set",
            Self::Groups => "groups",
            Self::Clients => "clients",
            Self::Watchers => "watchers",
        }
    }

    /// The axis label.
    pub(super) fn axis(self) -> &'static str {
        match self {
            Self::ValueSize => "bytes a value",
            Self::DataSet => "keys",
            Self::Groups => "groups",
            Self::Clients => "operations in flight",
            Self::Watchers => "watchers",
        }
    }

    /// What is not varied.
    pub(super) fn describe_fixed_parameters(self) -> String {
        let keys = format!("{KEYS} keys");
        let values = format!("values of {VALUE_BYTES} bytes");
        let groups = format!("groups: {GROUPS}");
        let in_flight = format!("{IN_FLIGHT} operations in flight");
        match self {
            Self::ValueSize => format!(
                "{keys}, or as many as {} MiB of values are; {in_flight}, or as many as {} MiB are; {groups}",
                DATA_BYTES_MAX >> 20,
                IN_FLIGHT_BYTES_MAX >> 20
            ),
            Self::DataSet => format!("{values}; {in_flight}; {groups}"),
            Self::Groups => format!("{keys}; {values}; {in_flight}"),
            Self::Clients => format!("{keys}; {values}; {groups}"),
            Self::Watchers => format!("{keys}; {values}; {in_flight}; {groups}; one key for each watcher"),
        }
    }
}

/// A cluster, and how it is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ScalingPoint {
    pub(super) series: ScalingSeries,
    /// The number that is varied.
    pub(super) at: u64,
    pub(super) keys: u64,
    pub(super) value_bytes: u64,
    pub(super) groups: u64,
    /// Operations that are in flight.
    pub(super) in_flight: u64,
    pub(super) watchers: u64,
}

impl ScalingPoint {
    pub(super) fn new(series: ScalingSeries, at: u64) -> Self {
        let usual = Self {
            series,
            at,
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            groups: GROUPS,
            in_flight: IN_FLIGHT,
            watchers: 0,
        };
        match series {
            ScalingSeries::ValueSize => Self {
                value_bytes: at,
                keys: KEYS.min((DATA_BYTES_MAX / at).max(1)),
                in_flight: IN_FLIGHT.min((IN_FLIGHT_BYTES_MAX / at).max(1)),
                ..usual
            },
            ScalingSeries::DataSet => Self { keys: at, ..usual },
            ScalingSeries::Groups => Self { groups: at, ..usual },
            ScalingSeries::Clients => Self { in_flight: at, ..usual },
            ScalingSeries::Watchers => Self { watchers: at, ..usual },
        }
    }

    /// The settings that its nodes need, as `field=value`.
    pub(super) fn node_settings(&self) -> Vec<String> {
        let mut settings = vec![("groups", self.groups)];
        if self.groups > DEFAULT_SHARDS {
            settings.push(("shards", self.groups));
        }
        if self.value_bytes > DEFAULT_VALUE_BYTES_MAX {
            settings.extend([
                ("limits.value_bytes_max", self.value_bytes),
                ("limits.batch_bytes_max", 4 << 20),
                ("raft.command_bytes_max", 4 << 20),
                ("transport.request_frame_bytes_max", 8 << 20),
            ]);
        }
        // A node gets a third of the watchers, and one caller's streams may take half of its connections.
        if self.watchers > DEFAULT_CONNECTIONS_MAX {
            settings.push(("http.connections_max", self.watchers));
        }
        settings.into_iter().map(|(field, value)| format!("{field}={value}")).collect()
    }

    /// The point's name in messages.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.at, self.series.axis())
    }

    /// What each key is estimated to take on a node, itself and its value included.
    pub(super) fn bytes_per_key(&self) -> u64 {
        shared_key(0).len() as u64 + self.value_bytes + KEY_BYTES
    }

    /// What all nodes together are estimated to need.
    pub(super) fn memory_bytes(&self) -> u64 {
        let node = NODE_BYTES.saturating_add(self.keys.saturating_mul(self.bytes_per_key()));
        node.saturating_mul(NODES as u64)
    }

    /// Why the point is skipped, if it needs more than `available_bytes` of memory.
    pub(super) fn skip_reason(&self, available_bytes: u64) -> Option<String> {
        let gib = |bytes: u64| bytes as f64 / (1u64 << 30) as f64;
        let needed = self.memory_bytes();
        (needed > available_bytes).then(|| {
            format!(
                "left out: {NODES} nodes are estimated to need {:.1} GiB of memory, {} MiB each and {} bytes a key, \
                 and {:.1} GiB are available",
                gib(needed),
                NODE_BYTES >> 20,
                self.bytes_per_key(),
                gib(available_bytes)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::parse;

    /// Each series varies its own number, in order, and each number once.
    #[test]
    fn series_vary_one_number() {
        let args: crate::GrowthArgs =
            parse(&["--keys=50,7,50", "--groups=2", "--clients=3", "--value-bytes=5"]);
        let of = |series: ScalingSeries| args.points(series);
        assert_eq!(of(ScalingSeries::DataSet).iter().map(|point| point.keys).collect::<Vec<_>>(), [7, 50]);
        assert_eq!((of(ScalingSeries::Groups)[0].groups, of(ScalingSeries::Clients)[0].in_flight), (2, 3));
        assert_eq!(
            (of(ScalingSeries::ValueSize)[0].value_bytes, of(ScalingSeries::ValueSize)[0].in_flight),
            (5, IN_FLIGHT)
        );
        for series in ScalingSeries::value_variants() {
            assert!(of(*series).iter().all(|point| point.series == *series));
        }
    }

    /// Large values are few, and few of them are in flight, but never none.
    #[test]
    fn large_values_are_bounded() {
        for at in [1, 16, 4_096, 65_536, 1 << 20, 1 << 30] {
            let point = ScalingPoint::new(ScalingSeries::ValueSize, at);
            assert!(point.keys == 1 || point.keys * at <= DATA_BYTES_MAX, "{point:?}");
            assert!(point.in_flight == 1 || point.in_flight * at <= IN_FLIGHT_BYTES_MAX, "{point:?}");
            assert!(point.keys >= 1 && point.in_flight >= 1);
        }
        let largest = ScalingPoint::new(ScalingSeries::ValueSize, 1 << 20);
        assert_eq!((largest.keys, largest.in_flight), (64, 8));
    }

    /// Nodes keep their defaults unless a point exceeds them.
    #[test]
    fn limits_are_raised_only_where_needed() {
        let settings = |series, at| ScalingPoint::new(series, at).node_settings();
        assert_eq!(settings(ScalingSeries::Groups, 256), ["groups=256"]);
        assert_eq!(settings(ScalingSeries::Groups, 640), ["groups=640", "shards=640"]);
        assert_eq!(settings(ScalingSeries::Watchers, 1_000), ["groups=1"]);
        assert_eq!(settings(ScalingSeries::Watchers, 10_000), ["groups=1", "http.connections_max=10000"]);
        assert_eq!(settings(ScalingSeries::ValueSize, 1 << 20), ["groups=1"]);
        assert_eq!(settings(ScalingSeries::ValueSize, 4_000_000)[1], "limits.value_bytes_max=4000000");
    }

    /// What a machine's memory does not allow is left out, and it is said why.
    #[test]
    fn memory_allows() {
        let point = ScalingPoint::new(ScalingSeries::DataSet, 10_000_000);
        assert_eq!(point.skip_reason(point.memory_bytes()), None);
        let why = point.skip_reason(point.memory_bytes() - 1).expect("a byte is missing");
        let estimate = "3 nodes are estimated to need 14.3 GiB of memory, 384 MiB each and 470 bytes a key";
        assert!(why.contains(estimate), "{why}");
        assert!(
            ScalingPoint::new(ScalingSeries::DataSet, u64::MAX).skip_reason(u64::MAX - 1).is_some(),
            "no estimate overflows"
        );
    }
}
