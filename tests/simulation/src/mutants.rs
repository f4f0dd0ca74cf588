//! Whether the simulator notices a guarantee that is left out: seed by seed until one run fails, which must be well
//! with the guarantee.

use crate::report::Check;
use crate::sweep::{HEAD, one, row};
use raftstore::mutation::Mutation;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;

/// How the table of mutations begins, on any page.
const TABLE_HEAD: &str = "| Mutation | Caught by | Seeds needed | Seed |\n";

/// The mutations that no seed is known to catch, each with the scripted order that does. The test `guarantees_left_out_are_noticed`
/// checks that the order fails with it.
pub const CAUGHT_BY_ORDERS: [(Mutation, &str); 3] = [
    (Mutation::SkipValueFileSync, "value_files::power_loss::power_loss_at_any_step_loses_nothing"),
    (Mutation::CacheOutdatedValue, "value_files::a_slow_read_is_overtaken_by_a_write"),
    (Mutation::ReuseOutdatedValue, "value_files::a_follower_reuses_its_files"),
];

/// Where to look.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The first seed.
    pub first: u64,
    /// How many are tried for each mutation.
    pub seeds: u64,
    /// For how long clients call and faults happen, in simulated seconds.
    pub seconds: u64,
    /// The arguments that select the kind of run.
    pub mode: &'static [&'static str],
}

/// What became of one mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// Which.
    pub mutation: Mutation,
    /// The check that caught it and the seed; `None` where none of the seeds did.
    pub caught: Option<(Check, u64)>,
    /// How many seeds were run.
    pub seeds: u64,
}

impl Hunt {
    /// Runs seeds until each of `mutations` is caught, and prints a row for each run as it ends.
    ///
    /// # Errors
    /// Where this program cannot be started, or nothing can be printed.
    pub fn run(self, mutations: &[Mutation]) -> io::Result<Vec<Found>> {
        let program = std::env::current_exe()?;
        mutations.iter().map(|mutation| self.one(&program, *mutation)).collect()
    }

    fn one(self, program: &Path, mutation: Mutation) -> io::Result<Found> {
        writeln!(io::stdout(), "{mutation}\n{HEAD}")?;
        let mutated = Vec::from_iter(self.mode.iter().copied().chain(["--mutation", mutation.name()]));
        for number in 0..self.seeds {
            let seed = self.first + number;
            let report = one(program, seed, self.seconds, &mutated)?;
            writeln!(io::stdout(), "{}", row(&report))?;
            let Some(violation) = report.violations.first() else { continue };
            let well = one(program, seed, self.seconds, self.mode)?;
            if well.violations.is_empty() {
                let caught = Some((violation.check, seed));
                return Ok(Found { mutation, caught, seeds: number + 1 });
            }
            writeln!(io::stdout(), "it fails without the mutation as well:\n{}", row(&well))?;
        }
        Ok(Found { mutation, caught: None, seeds: self.seeds })
    }
}

/// A page with what was found in the place of its table of mutations, or behind it all where it has none.
pub fn page(page: &str, found: &[Found]) -> String {
    let (before, rest) = page.split_once(TABLE_HEAD).unwrap_or((page, ""));
    let after = rest.find("\n\n").map_or("", |end| &rest[end + 1..]);
    format!("{before}{}{after}", table(found))
}

/// What was found, as a table in Markdown.
pub fn table(found: &[Found]) -> String {
    let mut table = format!("{TABLE_HEAD}|---|---|---|---|\n");
    for Found { mutation, caught, seeds } in found {
        let row = match caught {
            Some((check, seed)) => format!("| `{mutation}` | {} | {seeds} | {seed} |", check.name()),
            None => match CAUGHT_BY_ORDERS.iter().find(|(scripted, _)| scripted == mutation) {
                Some((_, order)) => format!("| `{mutation}` | `orders::{order}` | | |"),
                None => format!("| `{mutation}` | **not caught** | {seeds} | |"),
            },
        };
        writeln!(table, "{row}").expect("text can be written to a string");
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What was found takes the place of the page's table and leaves the rest of the page as it was.
    #[test]
    fn a_page_keeps_what_stands_around_its_table() {
        let found = [Found { mutation: Mutation::SkipSync, caught: None, seeds: 3 }];
        let new = table(&found);
        let old = format!("{TABLE_HEAD}|---|---|---|---|\n| `ignore-epoch` | a check | 1 | 1 |\n");
        assert_eq!(page(&format!("before\n\n{old}\nafter\n"), &found), format!("before\n\n{new}\nafter\n"));
        assert_eq!(page(&format!("before\n\n{old}"), &found), format!("before\n\n{new}"));
        assert_eq!(page("", &found), new);
    }
}
