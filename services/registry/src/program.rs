//! The registry's keys put together: each program with its checks, and how well it is.

use crate::check::{Checked, Status, Stored};
use crate::instance::{Entry, Instance, PREFIX, names};
use client::{NodeId, Record, Revision};
use serde::Serialize;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Checks' keys begin so, and those that say that a report still holds.
pub(crate) const CHECKS: &str = "checks/";
pub(crate) const REPORTS: &str = "reports/";

/// The nodes that make checks are below this, each on a lease.
pub(crate) const CHECKERS: &str = "checkers/";

/// Machines that somebody has told of are below this.
pub(crate) const MACHINES: &str = "machines/";

/// What stands for the service where a machine itself is checked: no service can have this name.
pub(crate) const OF_MACHINE: &str = "/";

/// Under what all checks of a service's programs are, in its shard.
pub(crate) fn checks(service: &str) -> String {
    format!("{CHECKS}{{{service}}}/")
}

/// Under what is said which reports hold.
pub(crate) fn reports(service: &str) -> String {
    format!("{REPORTS}{{{service}}}/")
}

/// A program that serves something, and how well it is.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Program {
    /// Who, and where.
    #[serde(flatten)]
    pub instance: Instance,
    /// The worst of what its checks found; well, where there are none.
    pub health: Status,
    /// Its checks, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<String, Checked>,
    /// What a door remembers beside it.
    #[serde(skip)]
    pub more: Map<String, Value>,
    /// The shard's revision at its last change.
    #[serde(skip)]
    pub revision: Revision,
}

/// A machine that somebody has told of.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    /// What was told.
    pub more: Map<String, Value>,
    /// Its own checks, by their names.
    pub checks: BTreeMap<String, Checked>,
}

/// All that the registry knows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// By service and name.
    pub programs: Vec<Program>,
    /// By their names; also those of which only checks are known.
    pub machines: BTreeMap<String, Machine>,
    /// The nodes that make checks.
    pub checkers: BTreeSet<NodeId>,
}

/// What a key of the registry's says.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Item {
    Program(Entry),
    Check(Stored),
    /// The last report holds.
    Reported,
    Machine(Map<String, Value>),
    Checker(NodeId),
}

impl Item {
    /// `None` for keys that are not the registry's, and where somebody has written something else.
    pub(crate) fn of(record: &Record) -> Option<Self> {
        let key = std::str::from_utf8(&record.key).ok()?;
        let item = if key.starts_with(PREFIX) {
            serde_json::from_slice(&record.value).map(Self::Program)
        } else if key.starts_with(CHECKS) {
            serde_json::from_slice(&record.value).map(Self::Check)
        } else if key.starts_with(REPORTS) {
            Ok(Self::Reported)
        } else if key.starts_with(MACHINES) {
            serde_json::from_slice(&record.value).map(Self::Machine)
        } else if let Some(node) = key.strip_prefix(CHECKERS) {
            return node.parse().ok().map(|node| Self::Checker(NodeId(node)));
        } else {
            return None;
        };
        item.inspect_err(|error| tracing::warn!(key, %error, "this key does not hold what it should")).ok()
    }
}

/// Puts keys together, in whatever order they come.
#[derive(Default)]
pub(crate) struct Gathering {
    programs: BTreeMap<(String, String), Program>,
    checks: Vec<(String, String, String, Stored)>,
    reported: HashSet<Vec<u8>>,
    machines: BTreeMap<String, Machine>,
    checkers: BTreeSet<NodeId>,
}

impl Gathering {
    pub(crate) fn add(&mut self, key: &[u8], item: &Item, revision: Revision) {
        match item {
            Item::Program(entry) => {
                let Some((instance, more)) = Instance::named(key, entry.clone()) else { return };
                let name = (instance.service.clone(), instance.instance.clone());
                let (health, checks) = (Status::Passing, BTreeMap::new());
                self.programs.insert(name, Program { instance, health, checks, more, revision });
            }
            Item::Check(stored) => {
                let Some((service, rest)) = names(CHECKS, key) else { return };
                let Some((of, check)) = rest.split_once('/') else { return };
                self.checks.push((service.to_owned(), of.to_owned(), check.to_owned(), stored.clone()));
            }
            Item::Reported => {
                self.reported.insert(key[REPORTS.len()..].to_vec());
            }
            Item::Machine(more) => {
                let Some((_, name)) = names(MACHINES, key) else { return };
                self.machines.entry(name.to_owned()).or_default().more = more.clone();
            }
            Item::Checker(node) => {
                self.checkers.insert(*node);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Snapshot {
        for (service, of, name, stored) in std::mem::take(&mut self.checks) {
            let key = format!("{{{service}}}/{of}/{name}");
            let finding = stored.current_finding(self.reported.contains(key.as_bytes()));
            let Stored { check, more, .. } = stored;
            let checked = Checked { check, finding, more };
            if service == OF_MACHINE {
                self.machines.entry(of).or_default().checks.insert(name, checked);
            } else if let Some(program) = self.programs.get_mut(&(service, of)) {
                program.health = program.health.max(checked.finding.status);
                program.checks.insert(name, checked);
            }
        }
        let programs = self.programs.into_values().collect();
        Snapshot { programs, machines: self.machines, checkers: self.checkers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Check, SILENT};
    use serde_json::json;

    fn gathered(records: &[(&str, Value)]) -> Snapshot {
        let mut gathering = Gathering::default();
        for (key, value) in records {
            let value = serde_json::to_vec(value).unwrap();
            let (version, revision) = (client::Version(1), Revision(1));
            let record =
                Record { key: key.as_bytes().to_vec().into(), value: value.into(), version, revision };
            if let Some(item) = Item::of(&record) {
                gathering.add(&record.key, &item, record.revision);
            }
        }
        gathering.finish()
    }

    /// A program is as well as its worst check, and who reports must do so in time; what remains of one that has gone is not
    /// shown.
    #[test]
    fn the_worst_counts() {
        let program = json!({"registration": {"address": "a", "port": 1}, "lease": 0});
        let check = |check: Value, status: &str| json!({"check": check, "finding": {"status": status}, "tie": 0, "report": 0});
        let report = json!({"ttl_ms": 1000});
        let known = gathered(&[
            ("services/{web}/1", program.clone()),
            ("services/{web}/2", program.clone()),
            ("services/{web}/3", program),
            ("checks/{web}/1/a", check(report.clone(), "passing")),
            ("reports/{web}/1/a", json!("")),
            ("checks/{web}/1/b", check(json!({"tcp": "a:1"}), "warning")),
            ("checks/{web}/2/a", check(report, "passing")),
            ("checks/{web}/4/a", check(json!({"tcp": "a:1"}), "critical")),
            ("checks/{/}/n1/disk", check(json!({"tcp": "a:1"}), "warning")),
            ("checkers/3", json!("")),
            ("tasks/x", json!("")),
            ("services/{web}/5", json!("nonsense")),
        ]);
        let health: Vec<Status> = known.programs.iter().map(|program| program.health).collect();
        assert_eq!(health, [Status::Warning, Status::Critical, Status::Passing]);
        assert_eq!(known.programs[1].checks["a"].finding.output, SILENT);
        assert_eq!(known.machines["n1"].checks["disk"].finding.status, Status::Warning);
        assert_eq!(known.checkers.into_iter().collect::<Vec<_>>(), [NodeId(3)]);
        assert_eq!(
            known.programs[0].checks["b"].check,
            Check { tcp: Some("a:1".into()), ..Check::default() }
        );
    }
}
