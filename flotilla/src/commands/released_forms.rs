//! Released command lines that clap's subcommands cannot express: a verb after `--`, the value `-o`, and a job, topic or folder that is named like a verb.
//! Only a line that does not parse is rewritten, so no valid line changes its meaning.

use clap::{ArgMatches, Command};
use std::ffi::OsString;

/// Parses `arguments`, or else their equivalent with a subcommand. An error is about the line as it was typed.
pub(crate) fn parse_any_form(top: &mut Command, arguments: &[OsString]) -> Result<ArgMatches, clap::Error> {
    // Parsing freezes a definition, so the copy comes first.
    let has_short = arguments.iter().any(|argument| argument.as_encoded_bytes().starts_with(b"-o"));
    let released = has_short.then(|| without_output_short(top.clone()));
    top.try_get_matches_from_mut(arguments).or_else(|error| {
        if let Some(Ok(matches)) = released.map(|released| released.try_get_matches_from(arguments)) {
            return Ok(matches);
        }
        let rewritten = rewrite_with_subcommand(top, arguments).filter(|_| error.use_stderr());
        rewritten.and_then(|line| top.try_get_matches_from_mut(line).ok()).ok_or(error)
    })
}

/// The definition under which `kv put KEY -o` stores the text `-o`.
fn without_output_short(command: Command) -> Command {
    command
        .mut_args(|option| if option.get_short() == Some('o') { option.short(None) } else { option })
        .mut_subcommands(without_output_short)
}

fn rewrite_with_subcommand(top: &Command, arguments: &[OsString]) -> Option<Vec<OsString>> {
    let resource_index = find_next_word(top, arguments, 0)?;
    let resource = top.find_subcommand(&arguments[resource_index])?;
    let index = find_next_word(resource, arguments, resource_index)?;
    let mut line = arguments.to_vec();
    match (resource.get_name(), arguments[index].to_str()?) {
        ("web" | "balancer", "--") if index + 1 < line.len() => line.swap(index, index + 1),
        ("cert", folder) if resource.find_subcommand(folder).is_some() => line[index].push("/"),
        // `work run JOB` lacks its program.
        ("work", "run") if find_next_word(resource, arguments, index).is_some() => return None,
        // Not `registry`: it succeeds for any name, so an incomplete `delete` would seem to have worked.
        ("work" | "pubsub", _) => line.insert(index, "show".into()),
        _ => return None,
    }
    Some(line)
}

/// The index of the first argument behind `after` that is neither an option of `command` nor its value; `--` counts as a word.
fn find_next_word(command: &Command, arguments: &[OsString], after: usize) -> Option<usize> {
    let mut rest = arguments.iter().map(|argument| argument.to_string_lossy()).enumerate().skip(after + 1);
    while let Some((index, word)) = rest.next() {
        let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) else { return Some(index) };
        if takes_value(command, flag) {
            rest.next();
        }
    }
    None
}

/// Whether `--flag` takes a value. Parsing has copied the global options to each command on the line.
pub(crate) fn takes_value(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|it| it.get_long() == Some(flag) && it.get_action().takes_values())
}
