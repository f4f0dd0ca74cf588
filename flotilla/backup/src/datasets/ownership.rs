//! Which datasets of a view belong to which application.
//!
//! Spaces, buckets and topics have their owner in their names. A Redis database is a number that the cluster may give to another
//! application, so only each view's own records say whose it is.

use super::kinds::{BUCKET, REDIS_DATABASE, SPACE, TOPIC};
use crate::error::{Error, Result};
use access::APPLICATIONS_SPACE;
use applications::{Application, ApplicationState, DIRECTORY_KEY};
use common::terminal_escape::escape_line;
use service_host::dataset::DataView;

/// The applications of one view, with deleted ones whose Redis database is not yet another's.
pub(crate) struct ApplicationRecords(Vec<Application>);

impl ApplicationRecords {
    pub(crate) async fn read(view: &dyn DataView) -> Result<Self> {
        let Some(record) = view.get(APPLICATIONS_SPACE, DIRECTORY_KEY.as_bytes()).await? else {
            return Ok(Self(Vec::new()));
        };
        let malformed = |error| {
            Error::Failed(format!("the records in the space {APPLICATIONS_SPACE} are malformed: {error}"))
        };
        serde_json::from_slice(&record.value).map(Self).map_err(malformed)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(|record| record.name.clone()).collect()
    }

    pub(crate) fn is_live(&self, application: &str) -> bool {
        self.0.iter().any(|record| record.name == application && record.state != ApplicationState::Deleted)
    }

    /// The command that creates the application `name` again as `new_name`. A copy does not get the domains.
    pub(crate) fn creation_command(&self, name: &str, new_name: &str) -> String {
        let record = self.0.iter().filter(|record| record.name == name && name == new_name);
        let domains =
            Vec::from_iter(record.flat_map(|it| &it.domains).map(|host| format!(" --domain {host}")));
        escape_line(format!("flotilla app create {new_name} --adopt{}", domains.concat()))
    }

    /// The old and the new Redis database of each application that has another one in `later`.
    pub(super) fn moved_databases(&self, later: &Self) -> Vec<(String, String)> {
        let both = self.0.iter().filter_map(|it| self.database_of(&it.name).zip(later.database_of(&it.name)));
        both.filter(|(old, new)| old != new).collect()
    }

    pub(super) fn database_of(&self, application: &str) -> Option<String> {
        Some(self.0.iter().find(|record| record.name == application)?.redis_database?.to_string())
    }

    pub(crate) fn owner_of_database(&self, database: &str) -> Option<&str> {
        let number = database.parse::<u16>().ok()?;
        self.0.iter().find(|record| record.redis_database == Some(number)).map(|record| record.name.as_str())
    }

    pub(super) fn owns_dataset(&self, application: &str, kind: &str, dataset: &str) -> bool {
        let names = Application::new(application);
        match kind {
            SPACE => dataset == names.space(),
            REDIS_DATABASE => self.owner_of_database(dataset) == Some(application),
            BUCKET => dataset == application || dataset.starts_with(&names.bucket_prefix()),
            TOPIC => dataset.starts_with(&names.prefix()),
            _ => false,
        }
    }
}

/// The name that a space, bucket or topic of the application `owner` has in the application `other`.
pub(super) fn name_in_application(kind: &str, dataset: &str, owner: &str, other: &str) -> String {
    if kind == SPACE { Application::new(other).space() } else { dataset.replacen(owner, other, 1) }
}
