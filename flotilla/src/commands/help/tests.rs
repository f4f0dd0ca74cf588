//! The rules of the command line, checked on every command that the help shows.

use super::{GLOBAL_HEADING, VERBS, find_exit_codes, is_node_list, root_command};
use clap::{Arg, Command};

/// Commands with subcommands that lack some of the four verbs: the command, those verbs, and why they do not apply.
const WITHOUT_VERBS: &[(&str, &str, &str)] = &[
    ("audit", "show create delete", "the nodes write the entries, which have no names"),
    ("automation", "show create delete", "the services define them, and `list` shows all that is known"),
    ("backup schedule", "list", "a cluster has one"),
    ("balancer", "delete", "a cluster has one configuration, which `set` replaces"),
    ("bench", ALL_VERBS, "its subcommands are benchmarks"),
    ("cluster", "list show delete", "`status` shows it, and it ends with its nodes"),
    ("controller", ALL_VERBS, "it is the group g0"),
    ("damage", "show create delete", "`list` takes names, and `give-up` deletes the data, not the finding"),
    ("etcd", ALL_VERBS, "etcd clients manage its keys"),
    ("zookeeper", ALL_VERBS, "ZooKeeper clients manage its znodes"),
    ("file upload", "show create", "`put` starts them, and `list` shows all that is known"),
    ("inspect", "create delete", "it only reads"),
    ("inspect-backup", "create delete", "it only reads"),
    ("lab", "show create delete", "its subcommands are demonstrations"),
    ("lab exercise", "create delete", "they are built in"),
    ("lab learn", "create delete", "the pages are built in"),
    ("lab test", ALL_VERBS, "its subcommands are workloads"),
    ("members", "create delete", "members come and go with their heartbeats"),
    ("metrics", ALL_VERBS, "its resources, such as `alert` and `target`, have them"),
    ("metrics alertmanager", "show", "it is a URL, which `list` shows"),
    ("metrics rule-file", "create", "`metrics import` creates them"),
    ("node", "create", "a node joins when it starts"),
    ("redis", ALL_VERBS, "Redis clients manage its keys"),
    ("replicas", "list create delete", "it is one number"),
    ("restore-point", "show create delete", "`record` makes them, and `backup` has the verbs for one point"),
    ("restore-point schedule", "list", "a cluster has one"),
    ("setting", "create delete", "the services define them"),
    ("shard", "create delete", "their number is fixed"),
    ("topic group", "create", "its first consumer creates it"),
    ("tree", "create", "`set` and its first write create it"),
    ("upgrade", "list create delete", "it is a state of the cluster"),
    ("worker", "create delete", "a worker is a running process"),
];

const ALL_VERBS: &str = "list show create delete";

/// Commands without JSON output, and why.
const WITHOUT_JSON: &[(&[&str], &str)] = &[
    (&["server"], "it runs until stopped, and logs"),
    (&["lock", "elect", "run"], "the output is that of the user's program"),
    (&["completions", "lab starter"], "they print a program"),
    (&["mapreduce hadoop"], "it takes the arguments of Hadoop Streaming"),
    (&["man", "pub", "send-logs"], "they print nothing"),
];

/// Every command below `parent` that the help shows, with its path.
pub(crate) fn visible_commands(parent: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help") {
        let name = command.get_name();
        found.push((name.to_owned(), command));
        found.extend(
            visible_commands(command).into_iter().map(|(path, below)| (format!("{name} {path}"), below)),
        );
    }
    found
}

/// Fails with all the violations that `rule` finds.
fn check_all(mut rule: impl FnMut(&str, &Command) -> Option<String>) {
    let mut root = root_command(&crate::all_commands());
    root.build();
    let commands = visible_commands(&root);
    assert!(commands.len() > 100, "the walk has missed commands");
    let violations =
        commands.iter().filter_map(|(path, command)| Some(format!("{path}: {}", rule(path, command)?)));
    let violations = Vec::from_iter(violations);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

fn find_option<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|option| option.get_long() == Some(name))
}

fn closing_help(command: &Command) -> String {
    command.get_after_long_help().map(ToString::to_string).unwrap_or_default()
}

/// The calls of `flotilla` in a command's examples, each as its arguments.
fn example_calls(command: &Command) -> Vec<Vec<String>> {
    let help = closing_help(command).split("\\\n").map(str::trim_start).collect::<String>();
    let lines = help.lines().skip_while(|line| !line.starts_with("Example"));
    let mut calls = Vec::new();
    for words in lines.filter(|line| line.starts_with(' ')).map(split_shell_words) {
        let programs = words.split(|word| ["|", "&&", "&", "<", ">"].contains(&word.as_str()));
        calls.extend(
            programs.filter(|call| call.first().is_some_and(|name| name == "flotilla")).map(Vec::from),
        );
    }
    calls
}

/// Splits a line as a shell does, up to its comment, which follows two spaces.
fn split_shell_words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for character in line.trim().chars() {
        match (quote, character) {
            (None, ' ') if word.is_none() => break,
            (None, ' ') => words.extend(word.take()),
            (None, '\'' | '"') => (quote, word) = (Some(character), Some(word.unwrap_or_default())),
            (Some(opening), _) if opening == character => quote = None,
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.into_iter().chain(word).collect()
}

/// Every resource takes the four verbs, except exactly those that are listed.
#[test]
fn resources_take_the_four_verbs() {
    check_all(|path, command| {
        let is_missing = |verb: &&str| command.find_subcommand(verb).is_none_or(Command::is_hide_set);
        let missing = Vec::from_iter(ALL_VERBS.split(' ').filter(is_missing)).join(" ");
        let exempt = WITHOUT_VERBS.iter().find(|(of, ..)| *of == path).map_or("", |(_, verbs, _)| verbs);
        (command.has_subcommands() && missing != exempt).then(|| format!("lacks [{missing}], not [{exempt}]"))
    });
}

/// The help names a verb by its standard spelling, and the others work wherever they cannot be a resource's name.
#[test]
fn other_spellings_are_aliases() {
    check_all(|_, command| {
        let takes_names = command.get_positionals().next().is_some();
        VERBS.iter().find_map(|(verb, aliases)| {
            if aliases.contains(&command.get_name()) {
                return Some(format!("should be named {verb}"));
            }
            command.find_subcommand(verb).filter(|_| !takes_names)?;
            let refused = aliases.iter().find(|alias| command.find_subcommand(alias).is_none())?;
            Some(format!("refuses {refused}"))
        })
    });
}

/// Every command that prints data takes `--output json`, or `--json` if its `--output` is a path.
#[test]
fn data_is_available_as_json() {
    check_all(|path, command| {
        let has_json =
            find_option(command, "output").is_some_and(|output| match &output.get_possible_values()[..] {
                [] => find_option(command, "json").is_some(),
                formats => formats.iter().any(|format| format.get_name() == "json"),
            });
        let is_exempt = WITHOUT_JSON.iter().any(|(paths, _)| paths.contains(&path));
        (!command.has_subcommands() && has_json == is_exempt)
            .then(|| format!("has JSON: {has_json}, exempt: {is_exempt}"))
    });
}

/// Every example parses, and every command without subcommands has one that runs it.
#[test]
fn examples_run_their_command() {
    let mut root = root_command(&crate::all_commands());
    check_all(|path, command| {
        let mut has_example = command.has_subcommands();
        for call in example_calls(command) {
            let matches = match root.try_get_matches_from_mut(&call) {
                Ok(matches) => matches,
                Err(error) if error.use_stderr() => return Some(format!("{call:?}: {error}")),
                Err(_help) => continue,
            };
            let levels = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
            has_example |= levels.map(|(name, _)| name).eq(path.split(' '));
        }
        (!has_example).then(|| "has no example".to_owned())
    });
}

/// Every help has one list of exit codes, and those of `show` and `delete` have 3, for a missing resource.
#[test]
fn help_lists_the_exit_codes() {
    check_all(|_, command| {
        let help = closing_help(command);
        let has_three =
            find_exit_codes(&help).is_some_and(|codes| codes.split_whitespace().any(|word| word == "3"));
        let lacks_three = ["show", "delete"].contains(&command.get_name()) && !has_three;
        (help.matches("Exit codes").count() != 1 || lacks_three).then_some(help)
    });
}

/// The global options are the last section of options, and no other option is among them.
#[test]
fn global_options_come_last() {
    check_all(|_, command| {
        let help = command.clone().after_help(None).render_help().to_string();
        let (_, section) = help.split_once(&format!("\n{GLOBAL_HEADING}:\n")).unwrap_or_default();
        let first_words = section.lines().filter_map(|line| line.split_whitespace().next());
        let listed = first_words.filter(|word| word.starts_with('-') && *word != "--timeout");
        let nodes =
            command.get_arguments().any(|it| is_node_list(it) && !it.is_hide_set()).then_some("--nodes");
        let is_right =
            listed.eq(nodes.into_iter().chain(["--profile", "--token-file", "--ca-file", "--log"]));
        (!is_right).then_some(help)
    });
}

/// A subcommand's own options precede those of its parent, and `--timeout` is global only where it limits a request.
#[test]
fn own_options_come_first() {
    let mut root = root_command(&crate::all_commands());
    for (line, order) in [
        (
            "flotilla kv put -h",
            &["--file", "--if-lease", "--output", "--space", GLOBAL_HEADING, "--timeout"][..],
        ),
        ("flotilla dev -h", &["--nodes", GLOBAL_HEADING]),
        ("flotilla mapreduce run -h", &["--timeout", GLOBAL_HEADING]),
    ] {
        let help = root.try_get_matches_from_mut(line.split(' ')).unwrap_err().to_string();
        assert!(order.iter().map(|text| help.find(text).expect(text)).is_sorted(), "{help}");
    }
}
