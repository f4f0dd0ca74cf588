//! How far a restore has come, and what is to hold again where it is broken off: noted in the cluster itself, where it is true
//! whichever machine goes on.
//!
//! Owns who may write: of several commands, as where a machine slept in the middle of one, the last that has
//! gone on with the restore. Must let no other change what is noted.

pub(super) use crate::backup::RESTORE_SPACE as SPACE;
use crate::backup::{Place, random};
use bincode::{Decode, Encode};
use bytes::Bytes;
use client::{Client, Code, Error, Expect, Transacted, Transaction};
use kvserver::service::SpaceJson;
use serde::{Deserialize, Serialize};
use service_cli::Failure;

const KEY: &str = "note";

/// Where the number of the [`RestoreRun`] is that may write.
const RUN: &str = "run";

/// Where [`Before`] is, as JSON.
const BEFORE: &str = "before";

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Note {
    /// The backup's number, and after a blank the options that select its spaces, where there are any.
    backup: String,
    /// All up to there is restored.
    place: Option<Place>,
}

/// What the cluster was before the restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Before {
    /// Whether it was new. Where that is not known it was not: its tokens are left alone then.
    pub(super) is_new: bool,
    /// Spaces that have no rules for the restore's sake, with those that are to hold again where it is broken off.
    pub(super) spaces: Vec<SpaceJson>,
}

/// A command that carries the restore out: the one that has gone on with it last, as far as it knows.
#[derive(Clone, Debug)]
pub(super) struct RestoreRun {
    /// Asks the space of the notes.
    client: Client,
    /// `None` where no command has gone on with the restore since it was begun, or only one of an earlier
    /// build.
    number: Option<Bytes>,
}

/// What was noted of a restore that has not come to its end, and the run that does; `None` where none has
/// begun.
pub(super) async fn read(
    client: &Client,
    spaces: &[SpaceJson],
) -> Result<Option<(Note, Before, RestoreRun)>, Failure> {
    if spaces.iter().all(|space| space.name != SPACE) {
        return Ok(None);
    }
    let client = client.space(SPACE);
    // First, so that what is read behind it is as new: where another run comes between, this one cannot take
    // over.
    let number = client.get(RUN).await?.map(|number| number.bytes);
    let Some(note) = client.get(KEY).await? else { return Ok(None) };
    let note = proto::decode(&note.bytes).map_err(|error| unread(&error))?;
    let before = match client.get(BEFORE).await? {
        Some(before) => serde_json::from_slice(&before.bytes).map_err(|error| unread(&error))?,
        // An earlier build began it.
        None => Before::default(),
    };
    Ok(Some((note, before, RestoreRun { client, number })))
}

/// Notes that a restore of `backup` has begun, unless another has: says whether it was noted.
pub(super) async fn begin(client: &Client, backup: &str, before: &Before) -> Result<bool, Failure> {
    let note = Note { backup: backup.to_owned(), place: None };
    let begun = client.space(SPACE).transaction().when(KEY, Expect::Absent);
    let begun = begun.put(BEFORE, before.json()).put(KEY, proto::encode(&note)).commit().await?;
    Ok(begun.held)
}

impl RestoreRun {
    /// A change that takes effect only as long as no other run has gone on with the restore.
    fn change(&self) -> Transaction {
        let change = self.client.transaction();
        match &self.number {
            Some(number) => change.when_value(RUN, number),
            None => change.when(RUN, Expect::Absent),
        }
    }

    /// Goes on with the restore: whoever did so before finds that out with its next note.
    ///
    /// # Errors
    /// Where another was quicker.
    pub(super) async fn take_over(&mut self) -> Result<(), Failure> {
        let number = Bytes::from(format!("{:016x}", random()));
        done(self.change().put(RUN, &number).commit().await)?;
        self.number = Some(number);
        Ok(())
    }

    async fn write(&self, key: &str, value: &[u8]) -> Result<(), Failure> {
        let write = || self.change().put(key, value).commit();
        done(match write().await {
            // A node has died, perhaps. To write the same twice does no harm.
            Err(Error::Indeterminate { .. }) => write().await,
            written => written,
        })
    }

    /// Whether no other run has gone on with the restore.
    ///
    /// # Errors
    /// Also where the space of the notes is gone.
    pub(super) async fn is_last(&self) -> Result<bool, Failure> {
        Ok(self.client.get(RUN).await?.map(|number| number.bytes) == self.number)
    }
}

/// What a run's change has come to.
fn done(change: Result<Transacted, Error>) -> Result<(), Failure> {
    match change {
        Ok(Transacted { held: true, .. }) => Ok(()),
        Ok(_) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Err(Failure::Failed(
            "another `flotilla restore` has gone on with this restore, or brought it to its end".to_owned(),
        )),
        Err(error) => Err(error.into()),
    }
}

impl Note {
    /// Refuses to go on with another backup, or with other spaces of it, than the restore was begun with.
    pub(super) fn check(&self, backup: &str) -> Result<(), Failure> {
        if self.backup == backup {
            return Ok(());
        }
        let (id, options) = self.backup.split_once(' ').unwrap_or((&self.backup, ""));
        let which = if backup.split(' ').next() == Some(id) { "this backup" } else { "another backup" };
        let options =
            if options.is_empty() { "for all spaces".to_owned() } else { format!("with {options}") };
        Err(Failure::Failed(format!(
            "the restore of {which} was begun here, {options}: go on with that one, or leave it half done by `flotilla space \
             remove {SPACE}`"
        )))
    }

    pub(super) fn place(&self) -> Option<&Place> {
        self.place.as_ref()
    }

    /// Notes that all up to `place` is restored; without one, that it is as far as before.
    ///
    /// # Errors
    /// Also where another run has gone on with the restore.
    pub(super) async fn write(&mut self, run: &RestoreRun, place: Option<Place>) -> Result<(), Failure> {
        self.place = place.or(self.place.take());
        run.write(KEY, &proto::encode(self)).await
    }
}

impl Before {
    /// # Errors
    /// As [`Note::write`].
    pub(super) async fn write(&self, run: &RestoreRun) -> Result<(), Failure> {
        run.write(BEFORE, self.json().as_bytes()).await
    }

    fn json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

fn unread(why: &dyn std::fmt::Display) -> Failure {
    Failure::Failed(format!(
        "another build began a restore here, and its note in {SPACE} cannot be read: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::AccessJson;

    /// What a restore has noted is read by whichever build goes on with it.
    #[test]
    fn golden_notes() {
        let note = Note { backup: "ab".into(), place: Some(Place { key: b"k".into(), ..Place::default() }) };
        let golden = [1, 2, b'a', b'b', 1, 0, 0, 0, 1, b'k'];
        assert_eq!(proto::encode(&note), golden);
        assert_eq!(proto::decode::<Note>(&golden), Ok(note));
        let space = SpaceJson { name: "s".into(), id: 3, access: AccessJson::Closed, ..SpaceJson::default() };
        let before = Before { is_new: true, spaces: vec![space] };
        let golden = r#"{"is_new":true,"spaces":[{"name":"s","id":3,"keys":0,"bytes":0,"access":"closed","keys_max":null,"bytes_max":null,"value_bytes_max":null}]}"#;
        assert_eq!(serde_json::to_string(&before).expect("JSON"), golden);
        assert_eq!(serde_json::from_str::<Before>(golden).expect("a note"), before);
    }
}
