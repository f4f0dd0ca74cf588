//! A query from anybody, and after a line feed a line for its pipelines.

use crate::entry::StoredLine;
use crate::parser::LogqlQuery;
use crate::pipeline::Pipeline;
use service_lines::Severity;
use service_series::Labels;

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let (query, text) = input.split_at(memchr::memchr(b'\n', input).unwrap_or(input.len()));
    let text = text.get(1..).unwrap_or_default();
    let line = StoredLine {
        time_ns: 1,
        text,
        names: [b"a", b"b", br#"c="d""#],
        severity: Severity::Info,
        has_sent_time: true,
    };
    match LogqlQuery::parse(&String::from_utf8_lossy(query)) {
        Ok(LogqlQuery::Log(query)) => drop(run(&query.pipeline, &line)),
        Ok(LogqlQuery::Metric(query)) => {
            query.ranges.iter().for_each(|range| drop(run(&range.pipeline, &line)))
        }
        Err(_) => {}
    }
}

/// The labels and the text of a line's entry, if it is selected and passes.
pub(crate) fn run(pipeline: &Pipeline, line: &StoredLine<'_>) -> Option<(Labels, String)> {
    let labels = Some(line.labels()).filter(|labels| pipeline.selector.matches(labels))?;
    let entry = pipeline.run(line, &labels)?;
    Some((entry.to_labels(), String::from_utf8_lossy(&entry.text).into_owned()))
}

/// The inputs that a search begins with.
pub fn samples() -> Vec<Vec<u8>> {
    let samples = [
        (r#"{} | line_format "{{.c}}é{{__line__}}" | label_format e=`{{if $.c}}{{upper "é"}}{{end}}`"#, "a"),
        (
            r#"{c="d"} |= "\u00e9" or `a` | json | json x="a[0][\"b\"]" | (a_b > 1.5s, c != "") or n == 2kB"#,
            r#"{"a":{"b":"2s"},"é":[1]}"#,
        ),
        (
            r#"{} | logfmt --strict a, b="c" | drop a, b="1" | keep c | label_format d=c | decolorize"#,
            "a=\"é\\n\" c=1 \x1b[1m=d e",
        ),
        (r#"{} !> "<_>x" | pattern "<a> é<_>" | unpack"#, r#"{"_entry":"a é b","c":"d"}"#),
        (
            "topk(2, sum by (a) (rate({}[5m] offset 1m | logfmt))) / on (a) group_left vector(1) > bool -1e-3",
            "a=1",
        ),
        ("quantile_over_time(0.9, ({} | logfmt | unwrap bytes(a) | __error__=``)[1h]) by (b) # c", "a=1"),
    ];
    samples.map(|(query, line)| format!("{query}\n{line}").into()).into()
}
