//! The records of all applications. They are one value, so one compare-and-set reserves a name and a Redis database.

use crate::application::{Application, ApplicationState};
use access::APPLICATIONS_SPACE;
use client::{Client, Code, Error, Value, WritePrecondition};
use service_recipes::{bad_request, missing_space_as_empty, to_json};
use std::ops::Range;

/// The key in [`APPLICATIONS_SPACE`] whose value is a JSON array of all records.
pub const DIRECTORY_KEY: &str = "applications";

const APPLICATIONS_MAX: usize = 1_000;

/// Database 0 stays with the clients that select none.
pub(crate) const REDIS_DATABASES: Range<u16> = 1..16;

/// The records as they were read.
pub(crate) struct ApplicationDirectory {
    /// Sorted by name. No two have the same Redis database.
    records: Vec<Application>,
    unchanged: WritePrecondition,
}

/// The applications by name, without deleted ones. `client` must be allowed to read all keys.
pub async fn list_applications(client: &Client) -> Result<Vec<Application>, Error> {
    let mut records = ApplicationDirectory::read(client).await?.records;
    records.retain(|record| record.state != ApplicationState::Deleted);
    Ok(records)
}

impl ApplicationDirectory {
    pub(crate) async fn read(client: &Client) -> Result<Self, Error> {
        let found = missing_space_as_empty(client.space(APPLICATIONS_SPACE).get(DIRECTORY_KEY).await)?;
        let json = found.as_ref().map_or(&b"[]"[..], |found| &found.bytes[..]);
        let records = serde_json::from_slice(json).map_err(|error| Error::Rejected {
            code: Code::Internal,
            message: format!(
                "the key {DIRECTORY_KEY} of the space {APPLICATIONS_SPACE} is malformed: {error}"
            ),
        })?;
        Ok(Self { records, unchanged: Value::unchanged(found.as_ref()) })
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Application> {
        self.records.iter().find(|record| record.name == name)
    }

    /// A database that neither an application nor `is_used` claims. A deleted application's comes last, because its programs
    /// may write until every node has dropped their token.
    pub(crate) fn free_database(&self, is_used: &dyn Fn(u16) -> bool) -> Option<u16> {
        let with_owner = |state: Option<ApplicationState>| {
            REDIS_DATABASES.into_iter().find(|database| {
                let owner = self.records.iter().find(|record| record.redis_database == Some(*database));
                owner.map(|owner| owner.state) == state && !is_used(*database)
            })
        };
        with_owner(None).or_else(|| with_owner(Some(ApplicationState::Deleted)))
    }

    /// Stores `record`; `false` if another admin has changed the directory since it was read.
    pub(crate) async fn commit(mut self, client: &Client, record: &Application) -> Result<bool, Error> {
        self.replace(record);
        if self.records.len() > APPLICATIONS_MAX {
            return Err(bad_request(format!(
                "there are {APPLICATIONS_MAX} applications, which is the limit"
            )));
        }
        match client
            .space(APPLICATIONS_SPACE)
            .put_if(DIRECTORY_KEY, to_json(&self.records), self.unchanged)
            .await
        {
            Ok(_) => Ok(true),
            Err(Error::VersionMismatch { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn replace(&mut self, record: &Application) {
        let yields_database = |other: &Application| {
            other.redis_database.is_some() && other.redis_database == record.redis_database
        };
        self.records.retain(|other| other.name != record.name && !yields_database(other));
        if record.state != ApplicationState::Deleted || record.redis_database.is_some() {
            let index = self.records.partition_point(|other| other.name < record.name);
            self.records.insert(index, record.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A database is given out only if it has no owner and no data, and its former owner cannot adopt it afterwards.
    #[test]
    fn databases_have_one_owner() {
        let record = |name: &str, database, state| Application {
            redis_database: Some(database),
            state,
            ..Application::new(name)
        };
        let records = vec![
            record("gone", 1, ApplicationState::Deleted),
            record("half", 2, ApplicationState::Creating),
            record("last", 3, ApplicationState::Deleting),
        ];
        let mut directory = ApplicationDirectory { records, unchanged: WritePrecondition::Absent };
        assert_eq!(directory.free_database(&|database| database == 4), Some(5));
        assert_eq!(directory.free_database(&|database| database > 3 || database == 1), None);
        assert_eq!(directory.free_database(&|database| database > 3), Some(1));
        directory.replace(&record("next", 1, ApplicationState::Creating));
        assert_eq!(directory.find("gone"), None);
        assert_eq!(directory.free_database(&|database| database > 3), None);
    }
}
