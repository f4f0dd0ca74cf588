//! Runs a reduce task: its partition of all runs becomes an output file.

use super::{Attempt, Failure};
use crate::depot::lending::fetch;
use crate::engine::error::Error;
use crate::engine::reduce::Reducing;
use crate::record::{Made, Output, Runs};
use crate::store::Kept;
use futures_util::{StreamExt, TryStreamExt, stream};

/// The number of map tasks whose runs are fetched concurrently.
const SIDE_BY_SIDE: usize = 8;

impl Attempt {
    pub(super) async fn reduce(&self) -> Result<Made, Failure> {
        let plan = self.its_plan()?;
        let all = self.store.kept::<Runs>(&self.id, Kept::Maps).await?;
        let missing = (0..plan.maps).filter(|number| !all.contains_key(number));
        let missing: Vec<(u32, String)> = missing.map(|number| (number, String::new())).collect();
        if !missing.is_empty() {
            // Another reducer has reported them lost, and they are being mapped again.
            return Ok(Made { lost: missing, ..Made::default() });
        }
        let (secret, folder) = (&self.record.secret, self.turn.folder());
        let look = async |(number, runs): (&u32, &Runs)| {
            let found = fetch(runs, self.what.number, secret, folder).await?;
            Ok::<_, Error>(found.ok_or_else(|| (*number, runs.name.clone())))
        };
        let found: Vec<_> = stream::iter(&all).map(look).buffered(SIDE_BY_SIDE).try_collect().await?;
        let (found, lost): (Vec<_>, Vec<_>) = found.into_iter().partition(Result::is_ok);
        if !lost.is_empty() {
            return Ok(Made { lost: lost.into_iter().filter_map(Result::err).collect(), ..Made::default() });
        }
        let pieces = found.into_iter().flatten().flatten().collect();
        let reduce = self.record.job.reduce.clone();
        let reduce = reduce.ok_or_else(|| Error::Never("the job has no reducer".to_owned()))?;
        let (program, memory, name) = (self.program(), self.memory(), self.draw_name());
        let (path, folder) = (self.record.aside().join(&name), folder.to_owned());
        let keys = self.keys.clone();
        let (_, counters) = self
            .on_thread(move |report, stop| {
                let surroundings = (report, stop);
                let reducing = Reducing {
                    reduce: &reduce,
                    program: &program,
                    keys: keys.as_deref(),
                    pieces,
                    memory,
                    folder: &folder,
                    surroundings,
                };
                reducing.write(&path).map_err(|error| error.writing(&path))
            })
            .await?;
        self.commit_output(Output { name, counters }).await
    }
}
