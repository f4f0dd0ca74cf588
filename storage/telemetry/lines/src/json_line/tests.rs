//! The lines of pino, bunyan, winston, python-json-logger and `journalctl` were recorded, the last without some fields. Those of
//! zap, logrus, ECS and Docker were written from their formats.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// `host|program|severity|message`, with `*` for a message that is the whole line.
fn summary(json: &str) -> String {
    let mut parser = JsonLine::new();
    let line = parser.parse(json.as_bytes()).expect(json);
    let message = if line.message == (0..line.raw.len()) { b"*" } else { &line.raw[line.message] };
    format!("{}|{}|{:?}|{}", line.host, line.program, line.severity, String::from_utf8_lossy(message))
}

fn labels(json: &str) -> String {
    JsonLine::new().parse(json.as_bytes()).expect(json).labels.trim_start().to_owned()
}

const LOGGERS: [(&str, &str); 10] = [
    (
        r#"{"level":40,"time":1798313397062,"pid":27556,"hostname":"vm","name":"shop","order":17,"msg":"paid"}"#,
        "vm|shop|Warning|*",
    ),
    (
        r#"{"name":"shop","hostname":"vm","pid":27556,"level":50,"msg":"paid","time":"2026-12-26T19:29:57.117Z","v":0}"#,
        "vm|shop|Error|paid",
    ),
    (r#"{"level":"warn","message":"paid","service":"shop"}"#, "|shop|Warning|paid"),
    (
        r#"{"asctime": "2026-12-26 19:29:56,019", "name": "shop", "levelname": "WARNING", "message": "two\nlines"}"#,
        r"|shop|Warning|two\nlines",
    ),
    (
        r#"{"level":"dpanic","ts":1798313397.06,"logger":"shop","caller":"a/b.go:7","msg":"paid"}"#,
        "|shop|Critical|*",
    ),
    (r#"{"level":"warning","msg":"paid","time":"2026-12-26T19:29:57Z"}"#, "||Warning|paid"),
    (
        r#"{"@timestamp":"2026-12-26T19:29:57Z","log.level":"error","message":"paid","ecs":{"version":"8.10.0"},"host":{"name":"a"},"service.name":"shop"}"#,
        "a|shop|Error|paid",
    ),
    (r#"{"log":"paid\r\n","stream":"stdout","time":"2026-12-26T19:29:57.1Z"}"#, "||Info|paid"),
    (
        r#"{"_COMM":"python3","ORDER":"17","_HOSTNAME":"web1","SYSLOG_IDENTIFIER":"shop","PRIORITY":"4","MESSAGE":"order 17 paid","__CURSOR":"s=35a8;i=1"}"#,
        "web1|shop|Warning|order 17 paid",
    ),
    (
        r#"{"__CURSOR":"s=35a8;i=2","MESSAGE":[27,91,51,49,109,114,101,100,27,91,48,109,32,97,108,101,114,116],"_COMM":"python3","_HOSTNAME":"web1"}"#,
        r"web1|python3|Info|\u001b[31mred\u001b[0m alert",
    ),
];

/// The usual loggers' fields are found.
#[test]
fn loggers_are_understood() {
    for (json, expected) in LOGGERS {
        assert_eq!(summary(json), expected);
    }
}

/// Each line was written from its logger's documented format.
#[test]
fn levels_and_times_are_found() {
    for json in [
        r#"{"message":"a","level":300,"level_name":"WARNING","datetime":"2026-12-26T19:00:00.000000+00:00"}"#,
        r#"{"level":300,"time":1798311600000}"#,
        r#"{"level":30,"levelname":"WARNING","ts":1798311600.0}"#,
        r#"{"@t":"2026-12-26T19:00:00.0000000Z","@mt":"a","@l":"Warning"}"#,
        r#"{"Timestamp":"2026-12-26T20:00:00.0000000+01:00","Level":"Warning","MessageTemplate":"a"}"#,
        r#"{"Timestamp":"2026-12-26T19:00:00Z","EventId":0,"LogLevel":"Warning","Category":"Shop"}"#,
        r#"{"@level":"warn","@message":"a","@timestamp":"2026-12-26T19:00:00.000000Z"}"#,
        r#"{"text":"a","record":{"level":{"name":"WARNING","no":30},"time":{"timestamp":1798311600.0}}}"#,
        r#"{"log":"level=warn msg=a\n","stream":"stdout","time":"2026-12-26T19:00:00Z"}"#,
        r#"{"PRIORITY":"4","__REALTIME_TIMESTAMP":"1798311600000000"}"#,
    ] {
        let expected =
            LineHeader { severity: Some(Severity::Warning), time_ns: Some(1_798_311_600_000_000_000) };
        assert_eq!(LineHeader::of_line(json.as_bytes()), expected, "{json}");
    }
    let monolog = ["600", "550", "500", "400", "300", "250", "200", "100"];
    assert_eq!(monolog.map(|level| Severity::of_field(level.as_bytes())), Severity::ALL.map(Some));
}

/// The sender's own name wins over a field that may hold any name, which then stays visible.
#[test]
fn a_stated_program_wins_over_a_name() {
    let (mut parser, json) = (JsonLine::new(), br#"{"msg":"signed up","name":"alice"}"#);
    let (line, severity) = parser.parse_from(json, Some("shop")).unwrap();
    assert_eq!((line.program, line.message, severity), ("shop", 0..json.len(), None));
    assert_eq!(parser.parse_from(br#"{"app":"cart"}"#, Some("shop")).unwrap().0.program, "cart");
}

/// A field that the host, program, severity and message do not show makes the whole object the message.
#[test]
fn no_field_is_hidden() {
    for other in [
        r#""level":"loud""#,
        r#""message":"b""#,
        r#""name":"a","app":"b""#,
        r#""user":{"name":"ada"}"#,
        r#""host":["a"]"#,
        r#""extra":{}"#,
        r#""stream":"stderr""#,
    ] {
        assert!(summary(&format!(r#"{{"msg":"a",{other}}}"#)).ends_with("|*"), "{other}");
    }
    assert_eq!(summary(r#"{"user":{"name":"ada","level":"error"},"name":["a"]}"#), "||Info|*");
}

/// The words that escapes hide are in the labels.
#[test]
fn escaped_words_are_decoded() {
    assert_eq!(
        labels(r#"{"msg":"caf\u00e9 \ud83d\ude00\tb","e":{"at":["x\ny"]}}"#),
        r#"msg="café 😀 b" at="x y""#
    );
    assert_eq!(labels(LOGGERS[9].0), r#"MESSAGE=" red  alert""#);
    assert_eq!(labels(r#"{"msg":"\ud83d alone \uZZ"}"#), "msg=\"\u{fffd} alone \u{fffd}ZZ\"");
    assert_eq!(labels(r#"{"log":"say \"hi\"\n"}"#), "");
}

/// A line of the longest length still fits into a batch with its decoded strings.
#[test]
fn labels_do_not_make_a_line_too_long() {
    for length in [LINE_BYTES_MAX * 2 / 3, LINE_BYTES_MAX - 12] {
        let json = format!(r#"{{"msg":"\n{}"}}"#, "é".repeat(length / 2));
        crate::batch::LineBatch::new().push(&JsonLine::new().parse(json.as_bytes()).unwrap()).unwrap();
    }
}

/// Only a sequence number or a journal cursor at the top marks a line as numbered.
#[test]
fn numbered_lines() {
    let is_numbered = |json: &str| JsonLine::new().parse(json.as_bytes()).unwrap().is_numbered;
    assert!(is_numbered(r#"{"seq":7}"#) && is_numbered(r#"{"seq":"a-7"}"#) && is_numbered(LOGGERS[8].0));
    assert!(!is_numbered(r#"{"seq":null}"#) && !is_numbered(r#"{"tcp":{"seq":7}}"#) && !is_numbered("{}"));
}

/// Anything but one object is left to the caller.
#[test]
fn other_text_is_refused() {
    let deep = format!(r#"{{"a":{}"#, "[".repeat(100_000));
    for text in ["", "text", "[1]", "{", r#"{"a":1} more"#, r#"{"a":"\"#, r#"{"a" 1}"#, "{a}", &deep] {
        assert!(JsonLine::new().parse(text.as_bytes()).is_none(), "{text:.20}");
    }
}

/// Damaged lines never cause a panic, and every object that serde_json accepts is accepted.
#[test]
fn damaged_lines_are_safe() {
    let (mut random, mut parser) = (StdRng::seed_from_u64(1), JsonLine::new());
    let damage = b"{}[]\":,\\u d8n0\xff\xc3";
    for round in 0..50_000 {
        let mut json = LOGGERS[round % LOGGERS.len()].0.as_bytes().to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..json.len());
            let end = (at + random.random_range(0..3)).min(json.len());
            json.splice(at..end, [damage[random.random_range(0..damage.len())]]);
        }
        match parser.parse(&json) {
            Some(line) => assert!(line.raw.get(line.message).is_some()),
            None => assert!(
                !serde_json::from_slice(&json).is_ok_and(|value: serde_json::Value| value.is_object())
            ),
        }
    }
}
