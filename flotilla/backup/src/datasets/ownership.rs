//! Which datasets of a view belong to which application.
//!
//! Spaces, buckets and topics have their owner in their names. A Redis database is a number that the cluster may give to another
//! application, so only each view's own records say whose it is.

use super::kinds::{BUCKET, REDIS_DATABASE, SPACE, TOPIC};
use crate::error::Error;
use access::APPLICATIONS_SPACE;
use applications::{Application, DIRECTORY_KEY};
use service_host::dataset::DataView;

/// The applications of one view, with deleted ones whose Redis database is not yet another's.
pub(super) struct ApplicationRecords(Vec<Application>);

impl ApplicationRecords {
    pub(super) async fn read(view: &dyn DataView) -> Result<Self, Error> {
        let Some(record) = view.get(APPLICATIONS_SPACE, DIRECTORY_KEY.as_bytes()).await? else {
            return Ok(Self(Vec::new()));
        };
        let malformed = |error| {
            Error::Failed(format!("the records in the space {APPLICATIONS_SPACE} are malformed: {error}"))
        };
        serde_json::from_slice(&record.value).map(Self).map_err(malformed)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.0.iter().map(|record| record.name.clone()).collect()
    }

    pub(super) fn database_of(&self, application: &str) -> Option<String> {
        Some(self.0.iter().find(|record| record.name == application)?.redis_database?.to_string())
    }

    pub(super) fn owner_of_database(&self, database: &str) -> Option<&str> {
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
