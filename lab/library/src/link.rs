//! Where the links and commands of a page lead when the reader has a binary, but neither the repository nor the internet.

use crate::experiment::{DemonstrationRequest, find_demonstration};

/// The address of the first node of `flotilla dev`, by which the pages name the console.
const DEV_CONSOLE: &str = "http://127.0.0.1:7101";

/// What a link on a page names.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkTarget {
    /// Another page, by its name and any fragment.
    Page(String),
    /// A URL that a browser can follow.
    Url(String),
    /// A file that the binary does not have, by its path in the repository.
    RepositoryFile(String),
}

impl LinkTarget {
    /// Resolves a link's destination from the pages' folder.
    pub fn of(destination: &str) -> Self {
        if let Some(path) = destination.strip_prefix(DEV_CONSOLE) {
            return Self::Url(format!("/{}", path.trim_start_matches('/')));
        }
        if ["https://", "http://", "#"].iter().any(|start| destination.starts_with(start)) {
            return Self::Url(destination.to_owned());
        }
        let (file, fragment) = destination.split_at(destination.find('#').unwrap_or(destination.len()));
        let mut path = vec!["docs", "learn"];
        for part in file.split('/').filter(|part| !["", "."].contains(part)) {
            match part {
                ".." => path.truncate(path.len().saturating_sub(1)),
                _ => path.push(part),
            }
        }
        match path[..] {
            ["docs", "learn", name] if name.ends_with(".md") => {
                Self::Page(format!("{}{fragment}", name.trim_end_matches(".md")))
            }
            _ => Self::RepositoryFile(path.join("/")),
        }
    }
}

/// The console's path for a command such as `flotilla lab raft --nodes 5`; `None` for any other command.
pub(crate) fn demonstration_path(command: &str) -> Option<String> {
    let command =
        command.trim_start_matches("$ ").strip_prefix("flotilla lab ")?.split(['|', '#', '>']).next()?;
    let mut words = Vec::new();
    for (index, part) in command.split(['\'', '"']).enumerate() {
        if index % 2 == 1 { words.push(part) } else { words.extend(part.split_whitespace()) }
    }
    words.retain(|word| !["--all", "--json"].contains(word));
    let (name, flags) = words.split_first()?;
    let pairs = flags.chunks(2).map(|pair| Some((pair[0].strip_prefix("--")?, *pair.get(1)?)));
    let pairs: Vec<_> = pairs.collect::<Option<_>>()?;
    let (view, given): (Vec<_>, Vec<_>) =
        pairs.into_iter().partition(|(name, _)| ["beside", "step"].contains(name));
    let path = DemonstrationRequest::new(find_demonstration(name)?, given).ok()?.path();
    Some(view.iter().fold(path, |path, (name, value)| format!("{path}&{name}={value}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_from_the_pages_folder() {
        assert_eq!(LinkTarget::of("./raft.md#why"), LinkTarget::Page("raft#why".into()));
        assert_eq!(LinkTarget::of("http://127.0.0.1:7101/lab/raft"), LinkTarget::Url("/lab/raft".into()));
        assert_eq!(
            LinkTarget::of("../../examples/lock/"),
            LinkTarget::RepositoryFile("examples/lock".into())
        );
        assert_eq!(LinkTarget::of("../README.md#x"), LinkTarget::RepositoryFile("docs/README.md".into()));
    }

    #[test]
    fn only_demonstrations_get_a_path() {
        let path = demonstration_path("flotilla lab raft --all --faults 'write, heal' --beside paxos | tail");
        assert_eq!(path.unwrap(), "/lab/raft?seed=1&faults=write%2C+heal&beside=paxos");
        for command in [
            "flotilla lab test echo",
            "flotilla lab raft --seed N",
            "flotilla lab raft --seed",
            "flotilla lab ",
        ] {
            assert_eq!(demonstration_path(command), None, "{command}");
        }
    }
}
