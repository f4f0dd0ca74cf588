//! The command of a crontab line: cron's `%` signs, and the arguments that run it in a shell.

use super::fields::split_first_word;
use service_cli::escape::shell_quote;

const DEFAULT_SHELL: &str = "/bin/sh";

/// The program and arguments that do what cron does with `text`.
pub(super) fn shell_arguments(shell: Option<&str>, text: &str) -> Result<Vec<String>, String> {
    let (mut command, input) = split_stdin(text);
    match command.chars().next() {
        None => return Err("the line has no command".to_owned()),
        Some('*' | '?') => {
            return Err("a crontab line has five time fields, and this one has more".to_owned());
        }
        Some('-') => {
            return Err(format!("job options are not supported: {}", split_first_word(&command).0));
        }
        Some(_) => {}
    }
    // Cron leaves a background job running, and a worker ends it with its shell.
    if command.trim_end().strip_suffix('&').is_some_and(|rest| !rest.ends_with('\\')) {
        command.push_str(" wait");
    }
    let shell = shell.unwrap_or(DEFAULT_SHELL);
    if input.is_empty() {
        return Ok(vec![shell.to_owned(), "-c".to_owned(), command]);
    }
    // A worker gives programs no standard input. The pipeline's exit code is the command's.
    let [input, shell, command] = [&input, shell, &command].map(shell_quote);
    Ok(vec![DEFAULT_SHELL.to_owned(), "-c".to_owned(), format!("printf %s {input} | {shell} -c {command}")])
}

/// The command up to the first `%` without a backslash, and its standard input, in which each further such `%` is a line feed.
fn split_stdin(text: &str) -> (String, String) {
    let (mut command, mut input, mut chars) = (String::new(), String::new(), text.chars());
    while let Some(next) = chars.next().filter(|next| *next != '%') {
        match (next == '\\').then(|| chars.next()).flatten() {
            // Debian's cron halves a double backslash in the command, but not in the input.
            Some(escaped @ ('%' | '\\')) => command.push(escaped),
            Some(other) => command.extend([next, other]),
            None => command.push(next),
        }
    }
    let mut chars = chars.peekable();
    while let Some(next) = chars.next() {
        input.push(match next {
            '\\' => chars.next_if_eq(&'%').unwrap_or(next),
            '%' => '\n',
            _ => next,
        });
    }
    if !input.is_empty() && !input.ends_with('\n') {
        input.push('\n');
    }
    (command, input)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shell waits for a job that the line puts in the background.
    #[test]
    fn background_jobs_are_awaited() {
        for (line, command) in [("(sleep 1; date) &", "(sleep 1; date) & wait"), (r"echo \&", r"echo \&")] {
            assert_eq!(shell_arguments(None, line).unwrap()[2], command);
        }
    }
}
