//! Runs only commands that the page gives.

use crate::operations::procedures::installation::Installation;
use crate::support::RunExt;
use std::cell::Cell;
use std::io::Write;
use std::time::Duration;
use tests::Run;
use tokio::time::Instant;

/// `docs/repair/lost-quorum.md` and the pages that it leads to.
const PAGES: [&str; 7] = [
    "lost-quorum",
    "lost-majority",
    "lost-group",
    "lost-controller",
    "lost-all-disks",
    "old-node",
    "inspect",
];

fn read_pages() -> [String; PAGES.len()] {
    PAGES.map(|name| std::fs::read_to_string(format!("../docs/repair/{name}.md")).expect(name))
}

/// One page, which is found by its title. It prints the time from its opening to the end of its last command.
pub struct Runbook {
    title: &'static str,
    text: String,
    opened_at: Instant,
    duration: Cell<Duration>,
}

impl Runbook {
    pub fn open(title: &'static str) -> Self {
        let heading = format!("# {title}\n");
        let text = read_pages().into_iter().find(|page| page.starts_with(&heading)).expect(title);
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
        // An operator answers its question.
        let consent = command.ends_with("take-over").then_some("--yes");
        let ended = installation.try_command(&Vec::from_iter(words.chain(consent))).await;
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

/// The other tests replace the page's data directory by their own, so this one checks that it is that of the deployments.
#[test]
fn the_page_names_the_deployed_data_directory() {
    let [image, package] = ["../deploy/Dockerfile", "../deploy/debian/build.sh"]
        .map(|path| std::fs::read_to_string(path).expect(path));
    let pages = read_pages().concat();
    let words = Vec::from_iter(pages.split([' ', '\n', '`']));
    let commands =
        words.windows(2).filter(|pair| matches!(pair[0], "recover" | "inspect") && pair[1].starts_with('/'));
    let directories = Vec::from_iter(commands.map(|pair| pair[1]));
    assert!(!directories.is_empty());
    for directory in directories {
        assert!(image.contains(&format!("FLOTILLA_DATA={directory} ")), "{directory}");
        assert!(package.contains(&format!(r#"data = "{directory}""#)), "{directory}");
    }
}
