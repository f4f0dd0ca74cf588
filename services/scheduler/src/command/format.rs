//! Detects whether a crontab is a system crontab, which has a user field, or a user's.

use crate::crontab::{CronJob, Crontab, CrontabFormat};
use common::btree::CollectBTree;
use service_cli::program::is_on_path;
use std::collections::BTreeMap;
use std::path::Path;

/// Shell builtins and keywords, which need no program of their name.
const SHELL_WORDS: [&str; 16] = [
    "case", "cd", "command", "eval", "exec", "exit", "export", "for", "if", "set", "source", "time",
    "ulimit", "umask", "until", "while",
];

/// The users of this machine, with their home directories.
pub(super) struct HomeDirectories(BTreeMap<String, String>);

impl HomeDirectories {
    /// Reads `/etc/passwd`. A machine without one still has root.
    pub(super) fn read_etc_passwd() -> Self {
        Self::parse_passwd(
            &std::fs::read_to_string("/etc/passwd").unwrap_or_else(|_| "root:::::/root".to_owned()),
        )
    }

    fn parse_passwd(passwd: &str) -> Self {
        let account = |line: &str| {
            let mut fields = line.split(':').map(str::to_owned);
            fields.next().zip(fields.nth(4))
        };
        Self(passwd.lines().filter_map(account).collect_map())
    }

    pub(super) fn home_directory(&self, user: &str) -> Option<&str> {
        self.0.get(user).map(String::as_str)
    }
}

/// The format that the file's path implies. Otherwise the system format, if every job can have a user field and one of those
/// names an account and no program.
pub(super) fn detect_format(file: Option<&Path>, text: &str, accounts: &HomeDirectories) -> CrontabFormat {
    let file = file.and_then(|file| std::path::absolute(file).ok());
    if file.is_some_and(|file| {
        file.ends_with("etc/crontab") || file.parent().is_some_and(|it| it.ends_with("cron.d"))
    }) {
        return CrontabFormat::System;
    }
    let [user, system] =
        [CrontabFormat::User, CrontabFormat::System].map(|format| Crontab::parse(text, format, "UTC").jobs);
    let is_account = |name: &str| accounts.home_directory(name).is_some() && !is_on_path(name);
    let has_account = system.iter().filter_map(|job| job.user.as_deref()).any(is_account);
    let starts_with_root = |job: &CronJob| job.command.split_whitespace().next() == Some("root");
    // If one line lacks its user field, `root` in the other lines must not be parsed as their command.
    if has_account && system.len() == user.len() || user.iter().any(starts_with_root) {
        CrontabFormat::System
    } else {
        CrontabFormat::User
    }
}

/// The first word of a job that was read without a user field, if that word may be a user's name.
pub(super) fn possible_user(job: &CronJob) -> Option<&str> {
    let (word, rest) = job.command.split_once([' ', '\t']).filter(|_| job.user.is_none())?;
    let is_name = word.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let is_command = SHELL_WORDS.contains(&word) || rest.trim_start().starts_with('-');
    (is_name && !is_command && !is_on_path(word)).then_some(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file's path or an account name implies a user field; a program's name is not mistaken for a user.
    #[test]
    fn formats_are_detected() {
        let accounts =
            HomeDirectories::parse_passwd("root:x:0:0::/root:/bin/sh\nweb-user:x:1:1::/srv:\nsh:x:2:2::/:\n");
        for (file, text, format) in [
            (Some("/etc/cron.d/a"), "@daily unknown true", CrontabFormat::System),
            (Some("/etc/crontab"), "", CrontabFormat::System),
            (Some("copy"), "@daily web-user true\n@daily unknown true", CrontabFormat::System),
            (None, "@daily root true\n@daily /bin/true", CrontabFormat::System),
            (None, "@daily web-user -s subject", CrontabFormat::User),
            (None, "@daily sh job.sh\n@daily unknown true", CrontabFormat::User),
        ] {
            assert_eq!(detect_format(file.map(Path::new), text, &accounts), format, "{text}");
        }
        let jobs =
            Crontab::parse("@daily unknown true\n@daily cd /\n@daily sh a", CrontabFormat::User, "UTC").jobs;
        assert_eq!(jobs.iter().filter_map(possible_user).collect::<Vec<_>>(), ["unknown"]);
    }
}
