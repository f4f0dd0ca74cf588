//! Runs only commands that the page gives.

use crate::operations::procedures::installation::Installation;
use crate::support::RunExt;
use std::cell::Cell;
use std::io::Write;
use std::time::Duration;
use tests::Run;
use tokio::time::Instant;

const PAGE: &str = "../docs/disasters.md";

/// A section of the page. It prints the time from its opening to the end of its last command.
pub struct Runbook {
    title: &'static str,
    text: String,
    opened_at: Instant,
    duration: Cell<Duration>,
}

impl Runbook {
    pub fn open(title: &'static str) -> Self {
        let page = std::fs::read_to_string(PAGE).expect("the page");
        let text =
            page.split("\n## ").find_map(|section| section.strip_prefix(title)).expect(title).to_owned();
        Self { title, text, opened_at: Instant::now(), duration: Cell::default() }
    }

    /// Runs `command` with whole words replaced.
    pub async fn try_run(
        &self,
        installation: &Installation,
        command: &str,
        replacements: &[(&str, &str)],
    ) -> Run {
        let is_given = ['\n', '`'].iter().any(|end| self.text.contains(&format!("{command}{end}")));
        assert!(is_given, "\"{}\" does not give `{command}`", self.title);
        let words = command.strip_prefix("flotilla ").expect("our command").split(' ');
        let words =
            words.map(|word| replacements.iter().find(|(old, _)| *old == word).map_or(word, |(_, new)| *new));
        let ended = installation.try_command(&Vec::from_iter(words)).await;
        self.duration.set(self.opened_at.elapsed());
        ended
    }

    /// The output of a command that must succeed.
    pub async fn run(
        &self,
        installation: &Installation,
        command: &str,
        replacements: &[(&str, &str)],
    ) -> String {
        let ended = self.try_run(installation, command, replacements).await;
        assert_eq!(ended.code(), Some(0), "{command}:\n{}", ended.all_text());
        ended.text()
    }
}

impl Drop for Runbook {
    fn drop(&mut self) {
        writeln!(std::io::stdout(), "the runbook \"{}\" took {:.1?}", self.title, self.duration.get())
            .expect("stdout is open");
    }
}
