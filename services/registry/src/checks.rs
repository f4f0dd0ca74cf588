//! The checks of programs and machines in the registry: how they come, what is found, and how they go.

use crate::check::{Check, Finding, Status, Stored};
use crate::check_id::{CheckId, Subject};
use crate::check_state::CheckState;
use crate::instance::{Entry, check as check_name, key, refused};
use crate::program::{MACHINES, OF_MACHINE, checks, reports};
use crate::registry::{RETRY_PAUSE, Registry};
use client::{Client, Code, Error, Expect, LeaseId, Transaction, Value};
use serde_json::Map;
use tokio::time::sleep;

/// No program has more checks.
const CHECKS_MAX: usize = 64;

/// One transaction removes at most this many keys.
const REMOVAL_KEYS_MAX: usize = 512;

impl Registry {
    /// Has something be checked from now on, and by that name no other way. Until the first check, it is as `finding` says.
    /// False where the program is not registered.
    ///
    /// # Errors
    /// [`Error::Rejected`] for a check that cannot be made; as [`Client::put`] else.
    pub async fn check(
        &self,
        subject: Subject<'_>,
        name: &str,
        check: &Check,
        finding: Finding,
        more: Map<String, serde_json::Value>,
    ) -> Result<bool, Error> {
        self.put_check(subject, name, check, more, |_| finding.clone()).await
    }

    /// Like [`check`](Self::check), but an equal check that exists keeps its current result.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub async fn ensure_check(
        &self,
        subject: Subject<'_>,
        name: &str,
        check: &Check,
        finding: Finding,
        more: Map<String, serde_json::Value>,
    ) -> Result<bool, Error> {
        self.put_check(subject, name, check, more, |state| {
            let is_equal = state.stored.as_ref().is_some_and(|(stored, _)| stored.check == *check);
            state.finding().filter(|_| is_equal).unwrap_or_else(|| finding.clone())
        })
        .await
    }

    async fn put_check(
        &self,
        subject: Subject<'_>,
        name: &str,
        check: &Check,
        more: Map<String, serde_json::Value>,
        first_finding: impl Fn(&CheckState) -> Finding,
    ) -> Result<bool, Error> {
        check.validate()?;
        let (key, report) = subject.keys(name)?;
        loop {
            let state = self.check_state(&CheckId::new(subject, name)).await?;
            if !state.has_subject() {
                return Ok(false);
            }
            if let (Subject::Program(service, instance), None) = (subject, &state.stored)
                && self.records(&format!("{}{instance}/", checks(service))).await?.len() >= CHECKS_MAX
            {
                return Err(refused(format!("a program has at most {CHECKS_MAX} checks")));
            }
            let finding = first_finding(&state);
            let lease = self.report_lease(&key, check, &finding, 0).await?;
            let stored = Stored {
                check: check.clone(),
                finding,
                tie: state.instance.as_ref().map_or(0, |(entry, _)| entry.lease),
                report: lease.map_or(0, |lease| lease.0),
                more: more.clone(),
                critical_since: None,
            };
            match stored.put(state.guard(self.client.transaction()), &key, &report).commit().await {
                Ok(written) if written.held => return Ok(true),
                // The program has changed meanwhile, or gone: look again.
                Ok(_) | Err(Error::Rejected { code: Code::LeaseEnded, .. }) => {}
                Err(Error::Indeterminate { .. }) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Says how well something is, by the name of a check. False where there is none of that name.
    ///
    /// # Errors
    /// As [`Client::put`].
    pub async fn report(&self, subject: Subject<'_>, name: &str, finding: &Finding) -> Result<bool, Error> {
        let (key, report) = subject.keys(name)?;
        loop {
            let Some(found) = self.client.get(&key).await? else { return Ok(false) };
            let Some(mut stored) = read(&found) else { return Ok(false) };
            let lease = self.report_lease(&key, &stored.check, finding, stored.report).await?;
            let lease = lease.map_or(0, |lease| lease.0);
            if stored.finding == *finding && stored.report == lease {
                return Ok(true);
            }
            stored.set_finding(finding.clone());
            stored.report = lease;
            let write = self.client.transaction().when(&key, Value::unchanged(Some(&found)));
            match stored.put(write, &key, &report).commit().await {
                Ok(written) if written.held => return Ok(true),
                Ok(_) | Err(Error::Rejected { code: Code::LeaseEnded, .. }) => {}
                Err(Error::Indeterminate { .. }) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// The lease for as long as which a report holds: `before`, where that is alive still. `None` where it holds until the next.
    async fn report_lease(
        &self,
        key: &str,
        check: &Check,
        finding: &Finding,
        before: u64,
    ) -> Result<Option<LeaseId>, Error> {
        let Some(ttl_ms) = check.ttl_ms.filter(|_| finding.status != Status::Critical) else {
            return Ok(None);
        };
        if before != 0 {
            match self.client.resume_lease(LeaseId(before)).await {
                Ok(lease) => return Ok(Some(lease.id())),
                Err(Error::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        self.grant_lease(key, ttl_ms).await.map(Some)
    }

    /// Has something be checked no more. False where there is no check of that name.
    ///
    /// # Errors
    /// As [`Client::delete`].
    pub async fn remove_check(&self, subject: Subject<'_>, name: &str) -> Result<bool, Error> {
        let (key, report) = subject.keys(name)?;
        let removal = self.client.transaction().when(&key, Expect::Present).delete(&key).delete(&report);
        match removal.commit().await {
            Ok(removed) => Ok(removed.held),
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the checks of an instance or machine that was removed, unless it has been registered again.
    pub(crate) async fn remove_checks(&self, service: &str, instance: &str) -> Result<(), Error> {
        let subject = if service == OF_MACHINE { machine(instance)? } else { key(service, instance)? };
        for prefix in [checks(service), reports(service)] {
            for records in self.records(&format!("{prefix}{instance}/")).await?.chunks(REMOVAL_KEYS_MAX) {
                let removal = self.client.transaction().when(&subject, Expect::Absent);
                let removal = records.iter().fold(removal, |removal, record| removal.delete(&record.key));
                while let Err(error) = removal.clone().commit().await {
                    let Error::Indeterminate { .. } = error else { return Err(error) };
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    /// Has the checks of a program go with the lease that it has come to have.
    pub(crate) async fn tie_checks(&self, service: &str, instance: &str) -> Result<(), Error> {
        let records = self.records(&format!("{}{instance}/", checks(service))).await?;
        for id in records.iter().filter_map(|record| CheckId::parse(&record.key)) {
            loop {
                let state = self.check_state(&id).await?;
                let (Some((Entry { lease, .. }, _)), Some((stored, _))) = (&state.instance, &state.stored)
                else {
                    break;
                };
                if stored.tie == *lease {
                    break;
                }
                let (stored, write) = (Stored { tie: *lease, ..stored.clone() }, self.client.transaction());
                if stored.put_tied(state.guard(write), id.key().as_bytes()).commit().await?.held {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Remembers a machine, or what has changed of it.
    ///
    /// # Errors
    /// As [`Client::put`].
    pub async fn set_machine(&self, name: &str, more: &Map<String, serde_json::Value>) -> Result<(), Error> {
        let value = serde_json::to_vec(more).expect("JSON can be written");
        self.client.put(machine(name)?, value).await.map(drop)
    }

    /// What [`set_machine`](Self::set_machine) has stored for a machine.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn machine_fields(&self, name: &str) -> Result<Option<Map<String, serde_json::Value>>, Error> {
        match self.client.get(machine_key(name)).await {
            Ok(found) => Ok(found.and_then(|found| serde_json::from_slice(&found.bytes).ok())),
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Forgets a machine and its own checks.
    ///
    /// # Errors
    /// As [`Client::delete`].
    pub async fn remove_machine(&self, name: &str) -> Result<(), Error> {
        gone(&self.client, machine(name)?.as_bytes()).await?;
        self.remove_checks(OF_MACHINE, name).await
    }
}

fn machine(name: &str) -> Result<String, Error> {
    check_name("machine", name)?;
    Ok(machine_key(name))
}

fn machine_key(name: &str) -> String {
    format!("{MACHINES}{{{OF_MACHINE}}}/{name}")
}

/// Removes a key, where it is there.
async fn gone(client: &Client, key: &[u8]) -> Result<(), Error> {
    match client.delete(key).await {
        Ok(_) | Err(Error::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

fn read(found: &Value) -> Option<Stored> {
    serde_json::from_slice(&found.bytes).ok()
}

impl Stored {
    /// Writes a check and that its report holds.
    fn put(&self, write: Transaction, key: &str, report: &str) -> Transaction {
        let write = self.put_tied(write, key.as_bytes());
        match self.report {
            0 => write.delete(report),
            lease => write.put_leased(report, "", LeaseId(lease)),
        }
    }

    pub(crate) fn put_tied(&self, write: Transaction, key: &[u8]) -> Transaction {
        let value = serde_json::to_vec(self).expect("strings and numbers are always JSON");
        match self.tie {
            0 => write.put(key, value),
            lease => write.put_leased(key, value, LeaseId(lease)),
        }
    }
}
