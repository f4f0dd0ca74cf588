//! What scripts read of the commands in `tests/released/commands.txt`: exit codes, fields of JSON, and the places of columns.

use super::{Promise, items, members};
use crate::support::{DevCluster, RunExt};
use serde_json::Value;

const COMMANDS: &str = "released/commands.txt";

/// Ends a command that runs twice: without and with this flag.
const BOTH_FORMATS: &str = " [--output json]";

/// Parts of the names of fields and tables that appear only under some load.
const LOAD_DEPENDENT: [&str; 3] = ["hottest", "request memory", "request_memory"];

pub(super) async fn describe_runs(dev: &DevCluster) -> Vec<Promise> {
    dev.folder.write("site/index.html", "hello");
    dev.folder.write("rules.yml", "groups: [{name: g, rules: [{alert: A, expr: absent_series > 1}]}]");
    dev.api(1).call("POST /v1/logs?program=shop", "paid").await;
    dev.api(1).call("POST /v1/metrics/import", "orders 1").await;
    let (cli, mut described) = (dev.cli(1).in_folder(dev.folder.root()), Vec::new());
    let script = std::fs::read_to_string(COMMANDS).expect("the commands exist");
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let commands = match line.strip_suffix(BOTH_FORMATS) {
            Some(command) => vec![command.to_owned(), format!("{command} --output json")],
            None => vec![line.to_owned()],
        };
        for command in commands {
            let run = cli.run(&command).await;
            let mut found = describe_output(&run.text());
            found.push(format!("exit {}", run.code().expect("no signal ends a command")));
            described.extend(found.into_iter().map(|member| (format!("run {command}"), member)));
        }
    }
    described
}

/// A table is named after its first column. Columns and fields may be added at the end, so each is a promise of its own.
fn describe_output(stdout: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in stdout.lines() {
        if let Ok(value) = serde_json::from_str::<Value>(line) {
            describe_json("$", &value, &mut found);
        } else if line.chars().all(|letter| letter.is_ascii_uppercase() || " /-%".contains(letter)) {
            let columns = Vec::from_iter(line.split("  ").map(str::trim).filter(|name| !name.is_empty()));
            found.extend(
                (1..).zip(&columns).map(|(place, name)| format!("table {} {place}: {name}", columns[0])),
            );
        }
    }
    found.retain(|member| !LOAD_DEPENDENT.iter().any(|word| member.to_ascii_lowercase().contains(word)));
    found
}

/// Each path, and its type unless it is null.
fn describe_json(path: &str, value: &Value, found: &mut Vec<String>) {
    found.push(path.to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    found.push(format!("{path}: {kind}"));
    items(value).for_each(|item| describe_json(&format!("{path}[]"), item, found));
    members(value).for_each(|(name, field)| describe_json(&format!("{path}.{name}"), field, found));
}

/// A moved column, and a field with another name or type, break a promise. An addition does not.
#[test]
fn only_additions_keep_the_promises() {
    for (released, current, is_kept) in [
        ("TOKEN  GOOD UNTIL", "TOKEN   GOOD UNTIL  FILES", true),
        ("TOKEN  GOOD UNTIL", "TOKEN  FILES  GOOD UNTIL", false),
        (r#"{"a":[{"b":1}],"c":null}"#, r#"{"a":[{"b":2,"d":3}],"c":4}"#, true),
        (r#"{"a":[{"b":1}]}"#, r#"{"a":[{"b":"1"}]}"#, false),
        (r#"{"c":null}"#, r#"{"d":null}"#, false),
    ] {
        let found = describe_output(current);
        assert_eq!(describe_output(released).iter().all(|it| found.contains(it)), is_kept, "{current}");
    }
}
