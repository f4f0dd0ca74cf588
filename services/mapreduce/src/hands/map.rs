//! Runs a map task: its splits become local runs, or an output file in a map-only job.

use super::{Attempt, Failure, Unless};
use crate::depot::{self, lending};
use crate::engine::error::Error;
use crate::engine::lines::LineWriter;
use crate::engine::map::Mapping;
use crate::engine::part::Part;
use crate::engine::skips::Skips;
use crate::engine::spread::Spread;
use crate::input::{Keys, Split};
use crate::raw::Raw;
use crate::record::{Counters, Made, Output, Plan, Runs};
use crate::store::{Committed, Kept};
use client::Range;
use service_work::{InvalidText, TextEncoding};
use std::fs::File;

impl Attempt {
    /// The plan in the task's parameters.
    pub(super) fn its_plan(&self) -> Result<Plan, Failure> {
        self.what.plan.ok_or_else(|| Error::Never("the task has no plan".to_owned()).into())
    }

    pub(super) async fn map(&self) -> Result<Made, Failure> {
        let plan = self.its_plan()?;
        let Split { mut parts, keys } = self.store.planned(&self.id, plan, self.what.number).await?;
        if let Some(keys) = keys {
            parts.push(self.spool(&keys).await?);
        }
        if plan.reducers == 0 { self.map_to_output(parts).await } else { self.map_to_runs(plan, parts).await }
    }

    async fn map_to_runs(&self, plan: Plan, parts: Vec<Part>) -> Result<Made, Failure> {
        let spread = match (self.keys.clone(), self.store.borders::<Vec<Raw>>(&self.id, plan).await?) {
            (Some(keys), _) => Spread::KeyFields(keys),
            (None, borders) if borders.is_empty() => Spread::Hash,
            (None, borders) => Spread::Ranges(borders),
        };
        let name = self.draw_name();
        let folder = depot::make(self.turn.folder(), &self.id, &self.record, &name)?;
        let mut unless = Unless(Some(folder.clone()));
        let runs = folder.clone();
        let (runs, counters) =
            self.run_mapper(parts, spread, plan.reducers, move |mapping| mapping.sort(&runs)).await?;
        let count = u32::try_from(runs.len()).unwrap_or(u32::MAX);
        let address = self.depot.address(self.turn.folder()).await?;
        let made = Runs { name, folder, host: lending::host(), address, count, counters };
        let turn = || self.turn.transaction();
        match self.store.commit(&self.id, (Kept::Maps, self.what.number), &made, turn).await? {
            Committed::Own => unless.keep(),
            Committed::Other(_) => self.turn.say("another attempt was faster"),
            Committed::Lost => return Err(Error::Over.into()),
        }
        Ok(Made::default())
    }

    async fn map_to_output(&self, parts: Vec<Part>) -> Result<Made, Failure> {
        let name = self.draw_name();
        let path = self.record.aside().join(&name);
        let spread = self.keys.clone().map_or(Spread::Hash, Spread::KeyFields);
        let write = move |mapping: Mapping<'_>| mapping.write(&path).map_err(|error| error.writing(&path));
        let (_, counters) = self.run_mapper(parts, spread, 1, write).await?;
        self.commit_output(Output { name, counters }).await
    }

    /// Builds the job's map task and passes it to `run` on a blocking thread.
    async fn run_mapper<T: Send + 'static>(
        &self,
        parts: Vec<Part>,
        spread: Spread,
        partitions: u32,
        run: impl FnOnce(Mapping<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, Counters), Failure> {
        let (record, program, memory) = (self.record.clone(), self.program(), self.memory());
        self.on_thread(move |report, stop| {
            run(Mapping {
                map: &record.job.map,
                program: &program,
                combine: record.job.combine.as_deref(),
                parts: &parts,
                spread: &spread,
                partitions,
                memory,
                skips: Skips::new(record.job.skips_max),
                base: &record.job.folder,
                surroundings: (report, stop),
            })
        })
        .await
    }

    /// Commits an output file, unless another attempt has committed first. Uncommitted files are removed when the job
    /// finishes.
    pub(super) async fn commit_output(&self, output: Output) -> Result<Made, Failure> {
        let turn = || self.turn.transaction();
        match self.store.commit(&self.id, (Kept::Outputs, self.what.number), &output, turn).await? {
            Committed::Own => {}
            Committed::Other(_) => self.turn.say("another attempt was faster"),
            Committed::Lost => return Err(Error::Over.into()),
        }
        Ok(Made::default())
    }

    /// Exports a key range to a file: each line of a value, preceded by its key and a tab.
    async fn spool(&self, keys: &Keys) -> Result<Part, Failure> {
        let path = self.turn.folder().join(format!("keys-{}", self.draw_name()));
        let mut file = LineWriter::new(File::create(&path)?);
        let range =
            Range { after: keys.after.clone().map(|Raw(key)| key.into()), ..Range::prefix(&keys.prefix.0) };
        let mut pages = self.turn.client().space(&keys.space).scan(range);
        'pages: while let Some(page) = pages.next_page().await? {
            for found in page.records {
                if keys.last.as_ref().is_some_and(|last| found.key[..] > last.0[..]) {
                    break 'pages;
                }
                let mut key = found.key.to_vec();
                // Replace characters that would end the key early.
                key.iter_mut().filter(|byte| matches!(byte, b'\t' | b'\n')).for_each(|byte| *byte = b'?');
                let encoding = TextEncoding::detect(&found.value);
                let text = encoding.decode(&found.value).map_err(|InvalidText { offset, .. }| {
                    let key = String::from_utf8_lossy(&key);
                    Error::Never(format!("the value of {key} is invalid {encoding} at byte {offset}"))
                })?;
                let value = text.strip_suffix(b"\n").unwrap_or(&text);
                for line in value.split(|byte| *byte == b'\n') {
                    file.write(&[&key, b"\t", line], 1)?;
                }
            }
        }
        let (_, end) = file.finish()?;
        Ok(Part { path, begin: 0, end, is_keyed: true })
    }
}
