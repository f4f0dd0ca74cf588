//! Generates docs/reference/commands.md, and a page for each command, from the definition of the command line.

use super::tests::visible_commands;
use super::{GLOBAL_OPTIONS, STANDARD_EXIT_CODES, find_exit_codes, root_command};
use clap::{Arg, Command};
use common::sort::SortIndirect;
use service_cli::CliCommand;
use std::collections::BTreeMap;
use test_support::{assert_generated_page, assert_generated_parts, markdown_cell, markdown_prose};

const INDEX: &str = "../docs/reference/commands.md";
const FOLDER: &str = "../docs/reference/commands";

const NOTICE: &str =
    "<!-- Generated from the command's help: UPDATE_DOCS=1 cargo test -p flotilla reference -->";

/// The pages show every command as its help does, and no page is left of a command that is gone.
#[test]
fn commands_reference_is_current() {
    let (commands, root) = (crate::all_commands(), built_root());
    let global = global_options(&root);
    assert_generated_parts(INDEX, |key| match key {
        "commands" => format_index(&commands),
        "global options" => global.concat(),
        "exit codes" => format_help_text(STANDARD_EXIT_CODES),
        _ => panic!("{INDEX} has the unknown part {key}"),
    });
    let mut pages = Vec::new();
    for command in visible_subcommands(&root) {
        let name = command.get_name();
        let text = format_command(&format!("flotilla {name}"), command, &[], &global);
        assert_generated_page(&format!("{FOLDER}/{name}.md"), &format!("{}\n\n{NOTICE}\n", text.trim_end()));
        pages.push(format!("{name}.md"));
    }
    for entry in std::fs::read_dir(FOLDER).unwrap() {
        let page = entry.unwrap().file_name().into_string().unwrap();
        assert!(pages.contains(&page), "delete {FOLDER}/{page}: there is no such command");
    }
}

/// Every command and every argument that the help shows has a description.
#[test]
fn commands_reference_has_descriptions() {
    let (root, mut lacking) = (built_root(), Vec::new());
    for (path, command) in visible_commands(&root) {
        if describe_command(command).is_empty() {
            lacking.push(path.clone());
        }
        let arguments = visible_arguments(command).filter(|it| describe_argument(it).is_empty());
        lacking.extend(arguments.map(|it| format!("{path} {it}")));
    }
    assert!(lacking.is_empty(), "no description: {lacking:#?}");
}

fn built_root() -> Command {
    let mut root = root_command(&crate::all_commands());
    root.build();
    root
}

fn visible_subcommands(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set() && it.get_long() != Some("help"))
}

fn describe_command(command: &Command) -> String {
    command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default()
}

fn describe_argument(argument: &Arg) -> String {
    argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default()
}

/// The usual entry of each global option, which only the index shows. A command lists the option itself if its entry differs.
fn global_options(root: &Command) -> [String; GLOBAL_OPTIONS.len()] {
    let commands = visible_commands(root);
    GLOBAL_OPTIONS.map(|name| {
        let mut counts = BTreeMap::<String, usize>::new();
        for argument in commands.iter().flat_map(|(_, command)| visible_arguments(command)) {
            if argument.get_long() == Some(name) {
                *counts.entry(format_argument(argument)).or_default() += 1;
            }
        }
        counts.into_iter().max_by_key(|(_, count)| *count).unwrap().0
    })
}

/// A table for each group of commands.
fn format_index(commands: &[CliCommand]) -> String {
    let mut shown = Vec::from_iter(commands.iter().filter(|command| !command.definition.is_hide_set()));
    shown.sort_indirect_by_key(|command| command.group);
    let mut text = String::new();
    for group in shown.chunk_by(|one, next| one.group == next.group) {
        text += &format!("\n## {}\n\n| Command | Purpose |\n|---|---|\n", group[0].group.heading());
        for command in group {
            let (name, summary) = (command.definition.get_name(), markdown_cell(command.summary));
            text += &format!("| [`{name}`](commands/{name}.md) | {summary} |\n");
        }
    }
    text
}

/// The section of `command`, and those of all below it. `above` has the commands that lead to it, with their paths.
fn format_command(path: &str, command: &Command, above: &[(&str, &Command)], global: &[String]) -> String {
    let heading = "#".repeat(above.len() + 1);
    let usage = command.clone().render_usage().to_string();
    let usage = Vec::from_iter(usage.trim_start_matches("Usage:").trim().lines().map(str::trim)).join("\n");
    let mut text = format!("{heading} {path}\n\n{}", format_help_text(&describe_command(command)));
    text += &format!("```text\n{usage}\n```\n\n");
    text += &format_subcommand_table(path, command);
    text += &format_arguments(command, above, global);
    text += &format_closing_help(command, above.last().map(|(_, parent)| *parent));
    let above = [above, &[(path, command)]].concat();
    for subcommand in visible_subcommands(command) {
        text += &format_command(&format!("{path} {}", subcommand.get_name()), subcommand, &above, global);
    }
    text
}

fn format_link(label: &str, path: &str) -> String {
    format!("[`{label}`](#{})", path.replace(' ', "-"))
}

fn format_subcommand_table(path: &str, command: &Command) -> String {
    let format_row = |subcommand: &Command| {
        let link = format_link(subcommand.get_name(), &format!("{path} {}", subcommand.get_name()));
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        format!("| {link} | {} |\n", markdown_cell(&about))
    };
    let rows: String = visible_subcommands(command).map(format_row).collect();
    if rows.is_empty() { rows } else { format!("| Subcommand | Purpose |\n|---|---|\n{rows}\n") }
}

/// Lists a command's own arguments, and links to the options that it shares with a command above it, or with all.
fn format_arguments(command: &Command, above: &[(&str, &Command)], global: &[String]) -> String {
    let mut arguments = Vec::from_iter(visible_arguments(command));
    arguments.sort_indirect_by_key(|it| (!it.is_positional(), it.is_global_set()));
    let (mut own, mut shared) = (String::new(), Vec::<(String, Vec<String>)>::new());
    for argument in arguments {
        let entry = format_argument(argument);
        let has_entry = |parent: &Command| visible_arguments(parent).any(|it| format_argument(it) == entry);
        let link = match above.iter().find(|(_, parent)| argument.is_global_set() && has_entry(parent)) {
            _ if global.contains(&entry) => "the [global options](../commands.md#global-options)".to_owned(),
            Some((path, _)) => format!("the options of {}", format_link(path, path)),
            None => {
                own += &entry;
                continue;
            }
        };
        let flag = format!("`--{}`", argument.get_long().unwrap());
        match shared.iter_mut().find(|(known, _)| *known == link) {
            Some((_, flags)) => flags.push(flag),
            None => shared.push((link, vec![flag])),
        }
    }
    let shared = shared.iter().map(|(link, flags)| format!("- From {link}: {}.\n", flags.join(", ")));
    format!("Arguments and options:\n\n{own}{}\n", shared.collect::<String>())
}

/// An item of a list.
fn format_argument(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let mut text =
        format!("- {short}`{argument}`: {}", as_sentence(&markdown_prose(&describe_argument(argument))));
    let takes_values = argument.get_action().takes_values();
    let values = argument.get_possible_values().into_iter().filter(|it| takes_values && !it.is_hide_set());
    let values = Vec::from_iter(values.map(|value| match value.get_help() {
        Some(help) => {
            format!("`{}` ({})", value.get_name(), markdown_prose(&help.to_string()).trim_end_matches('.'))
        }
        None => format!("`{}`", value.get_name()),
    }));
    if !values.is_empty() {
        text += &format!(" Values: {}.", values.join(", "));
    }
    let defaults =
        Vec::from_iter(argument.get_default_values().iter().map(|it| it.to_string_lossy())).join(",");
    if takes_values && !defaults.is_empty() && !argument.is_hide_default_value_set() {
        text += &format!(" Default: `{defaults}`.");
    }
    text + "\n"
}

fn as_sentence(text: &str) -> String {
    if text.ends_with('.') { text.to_owned() } else { format!("{text}.") }
}

/// The examples and notes, and the exit codes unless they are the standard ones or the parent's.
fn format_closing_help(command: &Command, parent: Option<&Command>) -> String {
    let closing = |it: &Command| it.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    let (help, inherited) = (closing(command), parent.map(closing).unwrap_or_default());
    let codes = find_exit_codes(&help).unwrap();
    let shown = match codes {
        _ if find_exit_codes(&inherited) == Some(codes) => "",
        STANDARD_EXIT_CODES => "It has the [standard exit codes](../commands.md#standard-exit-codes).",
        _ => codes,
    };
    format_help_text(&help.replace(codes, &format!("\n\n{shown}")))
}

/// Indented lines are examples or aligned columns, and become blocks. The other lines become paragraphs.
fn format_help_text(help: &str) -> String {
    let mut text = String::new();
    for paragraph in help.split("\n\n") {
        let lines = Vec::from_iter(paragraph.lines().filter(|line| !line.trim().is_empty()));
        for run in lines.chunk_by(|one, next| one.starts_with(' ') == next.starts_with(' ')) {
            let indent = run.iter().map(|line| line.len() - line.trim_start().len()).min().unwrap();
            let joined = Vec::from_iter(run.iter().map(|line| line[indent..].trim_end())).join("\n");
            text += &match indent {
                0 if joined.ends_with(char::is_alphanumeric) => format!("{}.\n\n", markdown_prose(&joined)),
                0 => format!("{}\n\n", markdown_prose(&joined)),
                _ => format!("```text\n{joined}\n```\n\n"),
            };
        }
    }
    text
}
