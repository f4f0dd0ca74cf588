//! The page of errors lists exactly the codes that the source can return.

use crate::architecture::files;
use crate::{read, root};
use std::collections::BTreeSet;

const PAGE: &str = "docs/reference/errors.md";

/// Its constructors derive codes from their arguments, and its list has all codes of the node's own routes.
const PROBLEM_SOURCE: &str = "libs/contracts/http-routes/src/problem.rs";

/// Only the status of an axum extractor's rejection gives this code, so the source does not spell it.
const EXTRACTOR_CODE: &str = "unprocessable_entity";

/// The string literals in `source`, which has no escaped quotes.
fn literals(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').skip(1).step_by(2)
}

/// The part of `text` between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let rest = text.split_once(start).unwrap_or_else(|| panic!("`{start}` is missing")).1;
    rest.split_once(end).unwrap_or_else(|| panic!("`{end}` is missing")).0
}

/// The first two arguments after each `opening` in `source`, which has no white space.
fn leading_arguments<'a>(source: &'a str, opening: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    source.split(opening).skip(1).filter_map(|call| {
        let mut arguments = call.split([',', ')']);
        arguments.next().zip(arguments.next())
    })
}

/// The codes that one file gives to its problems: by name, in a table of statuses and names, or by a status alone.
fn codes_in_source(source: &str) -> Vec<String> {
    let source: String =
        source.split("#[cfg(test)]\nmod tests {").take(1).flat_map(str::split_whitespace).collect();
    let mut named = Vec::from_iter(leading_arguments(&source, "new_with_code("));
    if !named.is_empty() {
        let arms = ["=>(StatusCode::", "=>{(StatusCode::"];
        named.extend(arms.into_iter().flat_map(|arm| leading_arguments(&source, arm)));
    }
    let named = named.into_iter().flat_map(|(_, code)| literals(code)).map(str::to_owned);
    let statuses = leading_arguments(&source, "Problem::new(")
        .filter_map(|(status, _)| status.split_once("StatusCode::"));
    let statuses = statuses.map(|(_, name)| name).filter(|name| name.starts_with(char::is_uppercase));
    named.chain(statuses.map(str::to_lowercase)).collect()
}

fn returned_codes() -> BTreeSet<String> {
    let (problem, wire) = (read(PROBLEM_SOURCE), read("libs/contracts/proto/src/error.rs"));
    let listed = literals(between(&problem, "const CODES", "];"))
        .chain(literals(between(&wire, "fn name", "\n    }")));
    let mut codes = BTreeSet::from_iter(listed.chain([EXTRACTOR_CODE]).map(str::to_owned));
    for path in files(root(), ".rs") {
        if !path
            .strip_prefix(root())
            .expect("a file of the repository")
            .iter()
            .any(|part| part == "tests" || part == "examples")
        {
            codes.extend(codes_in_source(&read(path)));
        }
    }
    codes
}

/// Each code has one row, which says what it means, whether to retry and where to read on. No row outlives its code.
#[test]
fn every_http_code_has_a_row() {
    let (page, mut documented) = (read(PAGE), BTreeSet::new());
    let tables = page.split("| Code | Status | Meaning | Retry | Effect | What to do |\n").skip(1);
    for row in tables.flat_map(|table| table.lines().skip(1).take_while(|line| line.starts_with('|'))) {
        let cells = Vec::from_iter(row.trim_matches('|').split('|').map(str::trim));
        assert!(cells.len() == 6 && !cells.contains(&""), "this row of {PAGE} lacks a cell: {row}");
        assert!(cells[5].contains("]("), "this row of {PAGE} leads to no page: {row}");
        assert!(documented.insert(cells[0].trim_matches('`').to_owned()), "{PAGE} repeats {}", cells[0]);
    }
    let returned = returned_codes();
    let (missing, obsolete) = (&returned - &documented, &documented - &returned);
    assert!(missing.is_empty(), "add a row to {PAGE} for each of {missing:?}");
    assert!(obsolete.is_empty(), "{PAGE} lists codes that the source does not return: {obsolete:?}");
}

/// Each variant of the Rust client's error has a row.
#[test]
fn every_client_error_has_a_row() {
    let (page, source) = (read(PAGE), read("client/src/error.rs"));
    let lines =
        between(&source, "pub enum Error {", "\n}").lines().filter_map(|line| line.strip_prefix("    "));
    let variants = Vec::from_iter(lines.filter(|line| line.starts_with(char::is_uppercase)));
    assert!(variants.len() >= 6, "only {variants:?} were found");
    for variant in variants {
        let name = variant.trim_end_matches([',', '{', ' ']);
        assert!(page.contains(&format!("\n| `{name}` |")), "add a row to {PAGE} for `{name}`");
    }
}
