//! Pipelines on single lines, and what is refused. `tests/chunk-simulation` runs queries against a store.

use crate::entry::StoredLine;
use crate::fuzzing::{check, run, samples};
use crate::parser::LogqlQuery;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_lines::Severity;

/// The entry of a warning of `shop` on `web`, as its labels and text.
fn entry_of(query: &str, labels: &str, text: &str) -> Option<String> {
    let LogqlQuery::Log(query) = LogqlQuery::parse(query).expect(query) else { panic!("{query}") };
    let names = ["web", "shop", labels].map(str::as_bytes);
    let line = StoredLine {
        time_ns: 0,
        text: text.as_bytes(),
        names,
        severity: Severity::Warning,
        has_sent_time: true,
    };
    run(&query.pipeline, &line).map(|(labels, text)| format!("{labels} {text}"))
}

/// The labels that `stages` add, and the text.
fn output_of(stages: &str, text: &str) -> String {
    let query =
        format!("{{}} {stages} | drop host, program, level, detected_level, service_name, __error_details__");
    entry_of(&query, "", text).expect(stages)
}

/// The columns are labels, unless the sender has labels of these names. Only those make a parser's label change its name.
#[test]
fn a_line_has_the_labels_of_its_sender_and_its_columns() {
    let all =
        r#"{detected_level="warn", host="web", level="warning", program="shop", service_name="shop"} a"#;
    assert_eq!(entry_of(r#"{host="web", level=~"warn.*", zone=""}"#, "", "a").as_deref(), Some(all));
    assert_eq!(entry_of(r#"{program!="shop"}"#, "", "a"), None);
    let query = r#"{k8s_pod="a"} | logfmt | keep level, level_extracted, host, id"#;
    let entry = entry_of(query, r#"k8s.pod="a" level="WARN"  id="7""#, "level=x host=y");
    assert_eq!(
        entry.as_deref(),
        Some(r#"{host="y", id="7", level="WARN", level_extracted="x"} level=x host=y"#)
    );
}

#[test]
fn a_label_that_differs_from_its_column_is_kept() {
    let entry =
        entry_of("{} | keep host, host_extracted, program_extracted", r#"program="shop"  host="db""#, "a");
    assert_eq!(entry.as_deref(), Some(r#"{host="web", host_extracted="db"} a"#));
}

#[test]
fn stages_cannot_multiply_a_line_without_bound() {
    let text = "x".repeat(30_000);
    for stage in [r#"| pattern "<aN>""#, r#"| label_format aN="{{__line__}}""#] {
        let stages = String::from_iter((0..100).map(|number| stage.replace('N', &number.to_string())));
        let output = output_of(&stages, &text);
        assert!(output.contains("LabelsTooLargeErr") && output.len() < 1_100_000, "{stage}");
    }
}

#[test]
fn filters_pass_or_drop_a_line() {
    let text = "status=500 took=1.5s size=2KiB path=/a Oops";
    for (stages, passes) in [
        (r#"|= "" |= "500" != "oops" |~ `(?i)oops$` !~ "^x""#, true),
        (r#"|= "x" or "Oops""#, true),
        (r#"!= "x" or "Oops""#, false),
        (r#"|> "status=<_> took=<_>""#, true),
        (r#"|> "<_>status<_>""#, false),
        ("| logfmt | status >= 500, took > 1s and size > 2kB size < 2.1KB", true),
        ("| logfmt | status == 500 and took <= 1499ms", false),
        ("| logfmt | status = 500 or status = 1 and status = 2", true),
        ("| logfmt | (status = 500 or status = 1) and status = 2", false),
        ("| logfmt | missing != 1", false),
        (r#"| logfmt | path > 1 | __error__="LabelFilterErr""#, true),
        (r#"| json | __error__="""#, false),
        (r#"| logfmt | path=~"/." != "x""#, true),
    ] {
        assert_eq!(entry_of(&format!("{{}} {stages}"), "", text).is_some(), passes, "{stages}");
    }
}

#[test]
fn parsers_extract_labels() {
    let json = r#"{"a":{"b-c":1.50,"d":[7,{"e":true}]},"1f":"é\n","g":null}"#;
    for (stages, text, labels) in [
        ("| json", json, r#"{_1f="é\n", a_b_c="1.50"}"#),
        (r#"| json x="a.d[1].e", y=`a["d"]`, z"#, json, r#"{x="true", y="[7,{\"e\":true}]"}"#),
        ("| json", r#"{"a":1,"b":"cu"#, r#"{__error__="JSONParserErr", a="1"}"#),
        ("| logfmt", r#"a=1 b="x \"y\"" c =d e=f=g h.i=2 a=3"#, r#"{a="3", b="x \"y\"", h_i="2"}"#),
        ("| logfmt --strict", "a=1 =d b=2", r#"{__error__="LogfmtParserErr", a="1"}"#),
        (r#"| logfmt x="a", b"#, "a=1 b=2 c=3", r#"{b="2", x="1"}"#),
        (r"| regexp `(?P<method>\w+) (?P<status>\d+)`", "a GET 200", r#"{method="GET", status="200"}"#),
        (
            r#"| pattern "<ip> - <_> [<time>] <rest>""#,
            "::1 - x [a b] c d",
            r#"{ip="::1", rest="c d", time="a b"}"#,
        ),
        (r#"| logfmt | label_format c=a | drop b="3", d="4""#, "a=1 b=2 d=4", r#"{b="2", c="1"}"#),
    ] {
        assert_eq!(output_of(stages, text), format!("{labels} {text}"));
    }
    assert_eq!(output_of(r#"| unpack != "pod""#, r#"{"pod":"a","_entry":"b"}"#), r#"{pod="a"} b"#);
    assert_eq!(output_of(r#"| decolorize |= "a b""#, "\x1b[1;31ma\x1b[0m b"), "{} a b");
}

#[test]
fn a_second_parser_keeps_the_labels_of_the_first_unless_it_lists_them() {
    for (parser, labels) in [
        ("logfmt", r#"{a="outer", b="2"}"#),
        (r#"pattern "a=<a> b=<b>""#, r#"{a="outer", b="2"}"#),
        ("logfmt a", r#"{a="inner"}"#),
    ] {
        let stages = [r#"| json | line_format "{{.msg}}" | drop msg | "#, parser].concat();
        let output = output_of(&stages, r#"{"a":"outer","msg":"a=inner b=2"}"#);
        assert_eq!(output, format!("{labels} a=inner b=2"));
    }
}

#[test]
fn templates_rewrite_lines_and_labels() {
    for (stages, expected) in [
        (r#"line_format "{{ .b }}-{{.none}}{{__line__}}" |= "x-a""#, r#"{a="1", b="x"} x-a=1 b=x"#),
        (r#"label_format a="{{.b}}", b="{{.a}}" | line_format """#, r#"{a="x", b="1"} "#),
        (
            r#"line_format `{{if eq .a "1"}}{{printf "%-3s|upper" (upper $.b)}}{{end}} lower {{__line__ | len}}`"#,
            r#"{a="1", b="x"} X  |upper lower 7"#,
        ),
        (
            r#"line_format `{{printf "%9000s" .a}}`"#,
            r#"{__error__="TemplateFormatErr", a="1", b="x"} a=1 b=x"#,
        ),
    ] {
        assert_eq!(output_of(&format!("| logfmt | {stages}"), "a=1 b=x"), expected);
    }
}

/// What is not supported is refused by its name, and so is what exceeds a limit.
#[test]
fn refusals_say_why() {
    for (query, why) in [
        (r#"{a="b"} |= ip("::1")"#, "1:12: parse error: ip() is not supported"),
        (r#"{a="b"} | addr = ip("::1")"#, "ip() is not supported"),
        (r#"{a="b"} | line_format "{{ b64dec .a }}""#, "b64dec"),
        (r#"{a="b"} | distinct c"#, "distinct is not a supported stage"),
        (r#"rate_counter({a="b"} | unwrap c [1m])"#, "rate_counter is not supported"),
        (r#"sum_over_time({a="b"}[1m])"#, "needs a stage | unwrap"),
        (r#"rate({a="b"})"#, "needs a range"),
        (r#"{a="b"}[1m]"#, "needs a function"),
        (r#"sum({a="b"})"#, "needs a range and a function"),
        (r#"{a="b"} |~ "(""#, "regular expression is invalid"),
        (r#"{a="\d"}"#, "backticks"),
        ("up", "expected a selector"),
        (&"(".repeat(100), "nests deeper"),
        (&format!("{{}}{}", "|= `a`".repeat(300)), "more than 256"),
        (&" ".repeat(100_000), "exceeds"),
    ] {
        let error = LogqlQuery::parse(query).expect_err(query).to_string();
        assert!(error.contains(why), "{query}: {error}");
    }
}

#[test]
fn damaged_queries_show_no_fault() {
    let (mut random, samples) = (StdRng::seed_from_u64(1), samples());
    for sample in &samples {
        LogqlQuery::parse(String::from_utf8_lossy(sample).lines().next().unwrap()).unwrap();
    }
    let alphabet = samples.concat();
    for round in 0..20_000 {
        let mut input = samples[round % samples.len()].clone();
        for _ in 0..random.random_range(1..3) {
            let at = random.random_range(0..input.len());
            let end = (at + random.random_range(0..4)).min(input.len());
            input.splice(at..end, [alphabet[random.random_range(0..alphabet.len())]]);
        }
        check(&input);
    }
}
