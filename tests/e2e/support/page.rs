//! Extracts the commands of a Markdown page and the output that the page shows for them.
//!
//! - A `sh` or `bash` block is a script. A `json` block directly below it is its output.
//! - In a `console` block, `$ ` starts a command and `> ` continues it. Other lines are its output, in which `…` matches any
//!   text. The output of a command without such lines is not checked.
//! - A block that is only `flotilla dev ARGUMENTS` describes the cluster for the other blocks.
//! - `<!-- not run: REASON -->` on the line above a block skips the block; `<!-- page not run: REASON -->` skips the page.

use serde_json::Value;

/// What a page asks its reader to run.
#[derive(Debug, Default, PartialEq)]
pub struct Page<'a> {
    pub dev_arguments: Vec<&'a str>,
    pub steps: Vec<Step>,
}

/// Lines for the shell, and what they must print.
#[derive(Debug, PartialEq)]
pub struct Step {
    pub commands: String,
    pub output: ExpectedOutput,
}

#[derive(Debug, PartialEq)]
pub enum ExpectedOutput {
    Any,
    Json(Value),
    Text(String),
}

impl<'a> Page<'a> {
    pub fn parse(text: &'a str) -> Self {
        let mut page = Self::default();
        if text.lines().any(|line| is_marker(line, "page not run")) {
            return page;
        }
        let mut follows_script = false;
        // The pieces alternate between prose and fenced blocks.
        let mut pieces = text.split("```");
        while let (Some(prose), Some(block)) = (pieces.next(), pieces.next()) {
            let (language, code) = block.split_once('\n').expect("a fence ends its line");
            let is_output = std::mem::take(&mut follows_script) && prose == "\n";
            if prose.trim_end().lines().last().is_some_and(|line| is_marker(line, "not run")) {
                continue;
            }
            match (language, code.strip_prefix("flotilla dev")) {
                ("sh" | "bash", Some(arguments)) if code.lines().count() == 1 => {
                    page.dev_arguments = arguments.split_whitespace().collect();
                }
                ("sh" | "bash", _) => {
                    page.push(code.to_owned());
                    follows_script = true;
                }
                ("json", _) if is_output => {
                    let json = serde_json::from_str(code).unwrap_or_else(|error| panic!("{error}: {code}"));
                    page.last_step().output = ExpectedOutput::Json(json);
                }
                ("console", _) => page.push_session(code),
                _ => {}
            }
        }
        page
    }

    /// How many steps have an output to compare.
    pub fn outputs(&self) -> usize {
        self.steps.iter().filter(|step| step.output != ExpectedOutput::Any).count()
    }

    fn push(&mut self, commands: String) {
        self.steps.push(Step { commands, output: ExpectedOutput::Any });
    }

    fn push_session(&mut self, session: &str) {
        assert!(session.starts_with("$ "), "a console block starts with a command: {session}");
        for line in session.split_inclusive('\n') {
            if let Some(command) = line.strip_prefix("$ ") {
                self.push(command.to_owned());
            } else if let Some(continuation) = line.strip_prefix("> ") {
                self.last_step().commands.push_str(continuation);
            } else {
                match &mut self.last_step().output {
                    ExpectedOutput::Text(text) => text.push_str(line),
                    output => *output = ExpectedOutput::Text(line.to_owned()),
                }
            }
        }
    }

    fn last_step(&mut self) -> &mut Step {
        self.steps.last_mut().expect("a command came first")
    }
}

impl ExpectedOutput {
    pub fn matches(&self, output: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Json(json) => serde_json::from_str::<Value>(output).is_ok_and(|output| output == *json),
            Self::Text(pattern) => matches_pattern(pattern.trim(), output.trim()),
        }
    }
}

/// Whether `line` is `<!-- NAME: REASON -->` with a reason.
fn is_marker(line: &str, name: &str) -> bool {
    let reason = line.strip_prefix(&format!("<!-- {name}:")).and_then(|rest| rest.strip_suffix("-->"));
    reason.is_some_and(|reason| !reason.trim().is_empty())
}

fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern == text };
    let Some(text) = text.strip_prefix(start) else { return false };
    (0..=text.len()).filter_map(|skipped| text.get(skipped..)).any(|rest| matches_pattern(pattern, rest))
}

/// The parser finds every command with its output, and skips a block only if the page gives a reason.
#[test]
fn commands_and_outputs_are_found() {
    let page = Page::parse(
        "```sh\nflotilla dev --only web\n```\n```sh\none\n```\n```json\n1\n```\nSettings:\n```json\n2\n```\n\
         ```console\n$ two \\\n> more\nfirst\nsecond\n$ three\n```\n\
         <!-- not run: needs root -->\n```sh\nskipped\n```\n<!-- not run: -->\n```bash\nfour\n```\n",
    );
    let step = |commands: &str, output| Step { commands: commands.to_owned(), output };
    let steps = vec![
        step("one\n", ExpectedOutput::Json(1.into())),
        step("two \\\nmore\n", ExpectedOutput::Text("first\nsecond\n".to_owned())),
        step("three\n", ExpectedOutput::Any),
        step("four\n", ExpectedOutput::Any),
    ];
    assert_eq!(page, Page { dev_arguments: vec!["--only", "web"], steps });
    assert_eq!(Page::parse("<!-- page not run: needs root -->\n```sh\none\n```\n"), Page::default());
}

/// An ellipsis matches any text, and the rest of the output must be equal.
#[test]
fn an_ellipsis_matches_any_text() {
    assert!(matches_pattern("a…c…", "abbc") && matches_pattern("a…c", "acbc"));
    assert!(!matches_pattern("a…c", "abcd") && !matches_pattern("b…", "ab") && !matches_pattern("a", "ab"));
}
