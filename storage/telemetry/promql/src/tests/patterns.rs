//! The limits on regular expressions, which are the same in selectors and in `label_replace`.

use super::TestStore;

fn queries_with(pattern: &str) -> [String; 2] {
    [format!("load{{pod=~`{pattern}`}}"), format!("label_replace(load, `to`, `x`, `pod`, `{pattern}`)")]
}

#[test]
fn costly_patterns_are_refused() {
    let store = TestStore::parse([r#"load{pod="a"} 1"#]);
    for (pattern, expected) in [
        ("()".repeat(65), "64 capture groups"),
        ("()".repeat(10_000), "64 capture groups"),
        (format!("(?i){}", r"\p{Any}".repeat(9000)), "classes such as"),
        (r"\pL".repeat(20_000), "classes such as"),
        (r"\w".repeat(30_000), "items in brackets"),
        (format!("[{}]", "a".repeat(5000)), "items in brackets"),
        (format!("(?i){}", r"\p{Any}".repeat(5)), "ignore case"),
        (format!("(?i:{})", r"[\x00-\x{10FFFF}]".repeat(5)), "ignore case"),
        (format!("(?i){}", r"[\S][[:^digit:]]".repeat(3)), "ignore case"),
        (r"(?i)[\D\S\W]".repeat(2), "ignore case"),
        ("a)|(b".to_owned(), "unopened group"),
    ] {
        for query in queries_with(&pattern) {
            let error = store.instant(&query, 0).expect_err(&query[..40.min(query.len())]).to_string();
            assert!(error.contains(expected), "{query:.60}: {error}");
        }
    }
}

/// Grafana sends the values of a variable as one group of alternatives.
#[test]
fn everyday_patterns_match() {
    let store = TestStore::parse([r#"load{pod="a"} 1"#]);
    let hosts: String = (0..500).map(|number| format!(r"web-{number}\.example|")).collect();
    let (hosts, groups) = (format!("({hosts}a)"), "(a?)".repeat(64));
    for pattern in ["(a|b|c)", &hosts, &groups, r"(?i)A[\w.-]*[^/]*\d*", r"(?i)[\p{L}\p{N}_]+"] {
        let [selector, replacement] = queries_with(pattern);
        assert_eq!(store.rows(&selector, 0).len(), 1, "{pattern:.60}");
        assert!(store.rows(&replacement, 0)[0].0.contains(r#"to="x""#), "{pattern:.60}");
    }
}
