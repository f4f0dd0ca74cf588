//! What a build knows of the services that it lacks. A cluster may hold their data, which this build must neither release nor
//! take for plain keys.

use proto::{Code, Error};
use service_host::chunks::Blob;
use service_host::{DataKind, DataSpace, Host, Parts, Service, Settings};

/// The services of one Cargo feature.
#[derive(Clone, Copy)]
struct Family {
    feature: &'static str,
    is_built: bool,
    /// The space whose keys own its blobs.
    blob_space: Option<&'static str>,
    other_spaces: &'static [&'static str],
}

macro_rules! family {
    ($feature:literal, $blob_space:expr, $other_spaces:expr) => {
        Family {
            feature: $feature,
            is_built: cfg!(feature = $feature),
            blob_space: $blob_space,
            other_spaces: &$other_spaces,
        }
    };
}

const FAMILIES: [Family; 7] = [
    family!("discovery", None, ["registry", "dns", "consul", "balancer", "members"]),
    family!("files", Some("flotilla-files"), ["web"]),
    family!("jobs", None, ["work", "mapreduce", "schedule", "stream"]),
    family!("lab", None, ["sample"]),
    family!("messaging", None, ["bus", "redis", "pubsub", "chat"]),
    family!("telemetry", Some("flotilla-telemetry"), ["flotilla-metrics"]),
    family!("topics", Some("flotilla-log"), ["flotilla-kafka", "flotilla-topics"]),
];

/// The feature that this build lacks to interpret the keys of `space`.
pub fn missing_feature(space: &str) -> Option<&'static str> {
    missing().find(|family| family.spaces().iter().any(|own| own.name == space)).map(|family| family.feature)
}

/// A service without parts that declares the missing families' data; `None` in a full build.
pub(crate) fn stand_in() -> Option<Box<dyn Service>> {
    missing().next().map(|_| Box::new(StandIn) as _)
}

fn missing() -> impl Iterator<Item = Family> {
    FAMILIES.into_iter().filter(|family| !family.is_built)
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

    /// Stops lists of damage and the search for ownerless blobs, and makes a backup copy every blob.
    fn blobs_of(&self, _key: &[u8], _value: &[u8]) -> Result<Vec<Blob>, Error> {
        Err(Error::new(
            Code::BadRequest,
            format!("this flotilla was built without the feature {}", self.feature),
        ))
    }
}

struct StandIn;

impl Service for StandIn {
    fn name(&self) -> &'static str {
        "omitted"
    }

    fn description(&self) -> &'static str {
        "Protects the data of the services that this binary was built without, even if it is not enabled."
    }

    fn settings(&self) -> Settings {
        Settings { is_enabled: false, ..Settings::default() }
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn data_kinds(&self) -> Vec<Box<dyn DataKind>> {
        missing().map(|family| Box::new(family) as _).collect()
    }

    fn parts(&self, _host: &Host) -> Parts {
        Parts::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
