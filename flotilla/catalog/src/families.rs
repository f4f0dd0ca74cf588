//! What a build knows of the services that it lacks. A cluster may hold their data, which this build must neither release nor
//! take for plain keys.

use proto::{Code, Error};
use service_host::chunks::Blob;
use service_host::{DataKind, DataSpace, RestorePlan};

/// The services of one Cargo feature.
#[derive(Clone, Copy)]
struct Family {
    feature: &'static str,
    is_built: bool,
    services: &'static [&'static str],
    /// The space whose keys own its blobs.
    blob_space: Option<&'static str>,
    other_spaces: &'static [&'static str],
    /// Whether the other spaces are useless without `blob_space`.
    are_spaces_attached: bool,
    /// The space that has siblings called `NAME.1`, `NAME.2` and so on.
    numbered_space: Option<&'static str>,
}

macro_rules! family {
    ($feature:literal, $services:expr, $blob_space:expr, $other_spaces:expr) => {
        Family {
            feature: $feature,
            is_built: cfg!(feature = $feature),
            services: &$services,
            blob_space: $blob_space,
            other_spaces: &$other_spaces,
            are_spaces_attached: false,
            numbered_space: None,
        }
    };
}

const FAMILIES: [Family; 9] = [
    family!(
        "discovery",
        ["registry", "dns", "consul", "balancer", "members"],
        None,
        ["registry", "dns", "consul", "balancer", "members"]
    ),
    family!(
        "etcd",
        ["trees", "etcd"],
        None,
        ["etcd", "flotilla-etcd", "flotilla-etcd-auth", "flotilla-etcd-events-auth"]
    ),
    family!("files", ["files", "s3", "tftp", "web"], Some("flotilla-files"), ["web"]),
    family!(
        "jobs",
        ["work", "mapreduce", "schedule", "stream"],
        None,
        ["work", "mapreduce", "schedule", "stream"]
    ),
    family!("lab", ["sample", "lab", "learn"], None, ["sample"]),
    Family {
        numbered_space: Some("redis"),
        ..family!("messaging", ["bus", "redis", "pubsub", "chat"], None, ["bus", "redis", "pubsub", "chat"])
    },
    family!(
        "telemetry",
        ["logs", "syslog", "metrics", "graphite", "statsd"],
        Some("flotilla-telemetry"),
        ["flotilla-metrics"]
    ),
    Family {
        are_spaces_attached: true,
        ..family!("topics", ["topics", "kafka"], Some("flotilla-log"), ["flotilla-kafka", "flotilla-topics"])
    },
    family!("zookeeper", ["zookeeper"], None, []),
];

/// The feature that this build lacks to interpret the keys of `space`.
pub fn missing_feature(space: &str) -> Option<&'static str> {
    missing().find(|family| family.covers(space)).map(|family| family.feature)
}

/// The feature that would add the service `name` to this build.
pub fn missing_feature_for_service(name: &str) -> Option<&'static str> {
    missing().find(|family| family.services.contains(&name)).map(|family| family.feature)
}

/// Stand-ins that declare the data of the services that this build lacks.
pub fn missing_data_kinds() -> Vec<Box<dyn DataKind>> {
    missing().map(|family| Box::new(family) as _).collect()
}

fn missing() -> impl Iterator<Item = Family> {
    FAMILIES.into_iter().filter(|family| !family.is_built)
}

impl RestorePlan for Family {
    fn covers(&self, space: &str) -> bool {
        let is_numbered =
            |(name, number): (&str, &str)| self.numbered_space == Some(name) && number.parse::<u16>().is_ok();
        self.blob_space == Some(space)
            || self.other_spaces.contains(&space)
            || space.split_once('.').is_some_and(is_numbered)
    }

    fn attached_spaces(&self, space: &str) -> &'static [&'static str] {
        if self.are_spaces_attached && self.blob_space == Some(space) { self.other_spaces } else { &[] }
    }
}

impl DataKind for Family {
    fn name(&self) -> &'static str {
        self.feature
    }

    fn spaces(&self) -> Vec<DataSpace> {
        let with_blobs = self.blob_space.map(|name| DataSpace::new(name).naming_blobs());
        let all = with_blobs.into_iter().chain(self.other_spaces.iter().copied().map(DataSpace::new));
        all.map(|space| space.required("it belongs to a service that this node was built without")).collect()
    }

    /// A restore refuses the family's spaces, so the plan only says which of them `--without-files` leaves out.
    fn restore_plan(&self) -> Option<Box<dyn RestorePlan>> {
        self.are_spaces_attached.then(|| Box::new(*self) as _)
    }

    /// Stops lists of damage and the search for ownerless blobs, and makes a backup copy every blob.
    fn blobs_of(&self, _key: &[u8], _value: &[u8]) -> Result<Vec<Blob>, Error> {
        Err(Error::new(
            Code::BadRequest,
            format!("this flotilla was built without the feature {}", self.feature),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    /// A build has the console and the services of its features, and no other.
    #[test]
    fn the_table_names_every_service() {
        let built = FAMILIES.iter().filter(|family| family.is_built).flat_map(|family| family.services);
        let services = crate::all_services().iter().map(|service| service.name()).collect_set();
        assert_eq!(services, built.copied().chain(["console"]).collect());
    }

    /// The table has every space that a service declares or reserves, and knows which of them name blobs.
    #[test]
    fn every_space_belongs_to_a_family() {
        let listed =
            Vec::from_iter(FAMILIES.iter().flat_map(Family::spaces).map(|it| (it.name, it.names_blobs)));
        for service in crate::all_services().iter().filter(|service| service.name() != "console") {
            let declared = service.data_kinds().into_iter().flat_map(|kind| kind.spaces());
            for space in declared.chain(service.has_node_keys().then(|| DataSpace::new(service.name()))) {
                assert!(listed.contains(&(space.name, space.names_blobs)), "{space:?}");
            }
        }
    }

    /// No space of a service counts towards the users' limit, so a full cluster can still start each of them.
    #[test]
    fn the_controller_knows_every_space() {
        let listed = FAMILIES.iter().flat_map(Family::spaces).map(|space| space.name);
        for name in listed.chain(["redis.1", "redis.settings", "redis.1.settings"]) {
            assert!(proto::is_own_space(name), "{name} needs the prefix flotilla-");
        }
    }

    /// A stand-in covers the same numbered spaces as the real plans, and attaches the same spaces.
    #[test]
    fn stand_ins_agree_with_the_real_plans() {
        let services = crate::all_services();
        let kinds = service_host::all_data_kinds(&services);
        let mut plans = Vec::from_iter(kinds.iter().filter_map(|kind| kind.restore_plan()));
        plans.extend(services.iter().filter_map(|service| service.restore_plan()));
        for family in FAMILIES.iter().filter(|family| family.is_built) {
            for DataSpace { name, .. } in family.spaces() {
                assert!(family.covers(name), "{name}");
                let attached = |plans: &[Box<dyn RestorePlan>]| {
                    plans.iter().flat_map(|plan| plan.attached_spaces(name)).collect_set()
                };
                assert_eq!(attached(family.restore_plan().as_slice()), attached(&plans), "{name}");
                for space in
                    [".1", ".65535", ".65536", ".", ".x", "1"].map(|suffix| format!("{name}{suffix}"))
                {
                    assert_eq!(
                        family.covers(&space),
                        plans.iter().any(|plan| plan.covers(&space)),
                        "{space}"
                    );
                }
            }
        }
    }
}
