use super::*;
use crate::recordings::summarize;

/// A header is taken only as far as it is one; the rest stays in the message.
#[test]
fn dialects_are_parsed() {
    for (raw, expected) in [
        ("plain: text", "peer||info|plain: text"),
        ("<200>too high", "peer||info|<200>too high"),
        ("<12>", "peer||warning|"),
        ("<12>1 apple is left in the box", "peer||warning|1 apple is left in the box"),
        ("<12>WARNING:root:late", "peer||warning|WARNING:root:late"),
        ("<12>2026-12-26 19:30:00,123 late", "peer||warning|2026-12-26 19:30:00,123 late"),
        ("<12>items[3] is missing", "peer||warning|items[3] is missing"),
        ("<12>1 - - - - - -", "peer||warning|"),
        ("<12>1 - h p - - broken data", "h|p|warning|broken data"),
        ("<12>1 - h p - - [open a=\"]", "h|p|warning|[open a=\"]"),
        (
            r#"<12>1 - h p - - [origin ip="::1"][order@1 id="a\"] b"] paid"#,
            r#"h|p|warning|[order@1 id="a\"] b"] paid"#,
        ),
        ("<12>Dec 26 19:30:00 shop: paid", "peer|shop|warning|paid"),
        ("<12>Dec 6 2026 19:30:00 fe80::1 postfix/smtpd[7]:paid", "fe80::1|postfix/smtpd|warning|paid"),
        ("<12>Dec 26 19:30:00 vm shop[7] paid", "vm|shop|warning|paid"),
        ("<12>2026-12-26T19:30:01.991103+00:00 vm shop[28321]: paid", "vm|shop|warning|paid"),
        ("<12> 2026-12-26T19:30:00Z vm shop[7]: paid", "vm|shop|warning|paid"),
        (
            "<189>52: *Mar  1 00:04:11.123: %SYS-5-CONFIG_I: Configured",
            "peer|%SYS-5-CONFIG_I|notice|Configured",
        ),
        (r#"{"level":50,"name":"shop","msg":"paid"}"#, "peer|shop|error|paid"),
        (
            r#"<12>{"name": "shop", "message": "paid"}"#,
            r#"peer|shop|warning|{"name": "shop", "message": "paid"}"#,
        ),
        (r#"{"broken"#, r#"peer||info|{"broken"#),
    ] {
        assert_eq!(summarize(raw.as_bytes()), expected);
    }
}

/// The text's level and time win over the header's, except over a priority that no transport chooses. The store reads the header's time.
#[test]
fn levels_and_times_come_from_the_text_or_the_header() {
    const TIME_NS: i64 = 1_000_000_000_000_000_000;
    for (raw, severity, sent_ns) in [
        (
            r#"<30>Dec  6 19:30:00 web[7]: {"level":"error","time":1000000000}"#,
            Severity::Error,
            Some(TIME_NS),
        ),
        ("<27>Dec  6 19:30:00 web[7]: level=info msg=a", Severity::Info, None),
        ("<10>2001-09-09T03:46:40+02:00 vm sshd[7]: error: a", Severity::Critical, None),
        ("<13>1 2001-09-09T01:46:40Z h p - - - a", Severity::Notice, None),
        (
            "<13>1 2026-12-26T19:00:00Z h p - - - 2001-09-09T01:46:40Z [WARN] a",
            Severity::Warning,
            Some(TIME_NS),
        ),
        ("[2001-09-09T01:46:40+00:00] shop.ERROR: a", Severity::Error, Some(TIME_NS)),
    ] {
        let mut parser = MessageParser::default();
        let line = parser.parse(raw.as_bytes(), "peer");
        assert_eq!((line.severity, line.sent_ns), (severity, sent_ns), "{raw}");
    }
}

/// Bytes that are not UTF-8 affect neither the header nor the raw line.
#[test]
fn any_bytes_are_kept() {
    let (raw, mut parser) = (b"<12>Dec 26 19:30:00 vm shop: caf\xe9", MessageParser::default());
    let line = parser.parse(raw, "peer");
    assert_eq!((line.raw, line.program, &line.raw[line.message]), (&raw[..], "shop", &b"caf\xe9"[..]));
}

/// Only a sequence number in its proper place makes a line numbered.
#[test]
fn numbered_lines() {
    let is_numbered = |raw: &str| MessageParser::default().parse(raw.as_bytes(), "peer").is_numbered;
    assert!(is_numbered(r#"<12>1 - h p - - [timeQuality][meta language="en" sequenceId="7"] a"#));
    assert!(is_numbered(r#"<12>shop: {"seq":7}"#));
    assert!(!is_numbered(r#"<12>1 - h p - - [other sequenceId="7"] a"#));
    assert!(!is_numbered(r#"<12>1 - h p - - - [meta sequenceId="7"]"#));
}
