//! What the parser accepts, how it reports mistakes, and that no text makes it or the evaluator panic.

use super::evaluation::store;
use crate::Query;
use crate::functions::{FUNCTIONS, ValueType};
use proptest::prelude::*;
use proptest::sample::select;

#[test]
fn unusual_queries_are_valid() {
    for text in [
        "SUM BY (job,) (up) # a comment\n OR on () Vector",
        "sum + offset offset 1m + by",
        "job:requests:rate5m[5m:]",
        r#"up{a='x\'', b=~`\d+`, "ü"!="", on="1"}"#,
        "rate((up[5m] @ -1.5 offset +1h))",
        "a * on () group_left () (b)",
        "(up)[5m:1m] offset 1m",
        "+-inf < bool nan",
    ] {
        assert!(Query::parse(text).is_ok(), "{text}: {:?}", Query::parse(text));
    }
}

/// An error has the line and the column of the mistake, and names what is not supported.
#[test]
fn errors_say_where_and_what() {
    for (text, expected) in [
        ("", "1:1: parse error: unexpected end of input, expected an expression"),
        (
            "sum(\n  rate(up))",
            "2:8: parse error: expected type range vector in call to \"rate\", got instant vector",
        ),
        (r#"up{a="ü" b}"#, "1:10: parse error: unexpected identifier \"b\""),
        ("1 + histogram_count(up)", "1:5: parse error: unknown or unsupported function \"histogram_count\""),
        ("up[5m / 0]", "1:4: parse error: the duration is NaN or infinite"),
        ("up[1m - 2m]", "greater than 0"),
        ("up[min_of(1m)]", "wrong number of arguments"),
        ("rate(up[5m] anchored)", "unexpected identifier \"anchored\""),
        ("rate(up[$__interval])", "1:9: parse error: unexpected character '$'"),
        (r#"up{a="\d"}"#, "1:6: parse error: invalid escape sequence"),
        (r#"up{a=~"("}"#, "1:7: parse error: the regular expression for a is invalid"),
        (r#"up{a="b}"#, "unterminated string"),
        (r#"{a=~".*"}"#, "at least one non-empty matcher"),
        (r#"up{"down"}"#, "must not be set twice"),
        ("up[0s]", "greater than 0"),
        ("up[5x]", "bad number or duration \"5x\""),
        ("(up)[5m]", "only a selector takes a range"),
        ("up offset 1m [5m]", "must come before"),
        ("up offset 1m offset 1m", "only once"),
        ("sum(up) offset 1m", "must follow a selector"),
        ("up @ 1e30", "out of range"),
        ("1[5m:]", "a subquery needs an instant vector"),
        ("1 > 2", "must use the modifier bool"),
        ("up + bool up", "only comparisons"),
        ("up and 1", "need instant vectors"),
        ("up or on (a) group_left up", "no group_left"),
        ("up + on (a) group_left (a) up", "both the on and the group clause"),
        ("1 + on (a) up", "two instant vectors"),
        ("-up[1m]", "a sign needs"),
        ("topk(3)", "missing instant vector argument"),
        ("time(1)", "too many arguments"),
    ] {
        let error = Query::parse(text).expect_err(text).to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// The deepest queries fit on a thread's stack, and anything larger is refused.
#[test]
fn size_is_bounded() {
    let nested =
        |open: &str, close: &str, depth| format!("{}load{}", open.repeat(depth), close.repeat(depth));
    for (open, close, depth) in [
        ("(", ")", 127),
        ("-", "", 127),
        ("abs(", ")", 127),
        ("(", "+1)", 126),
        ("1^", "", 127),
        ("last_over_time(", "[1m:])", 63),
    ] {
        assert!(store().instant(&nested(open, close, depth), 0).is_ok(), "{open}{close}");
        for depth in [depth + 1, 3000] {
            assert!(Query::parse(&nested(open, close, depth)).unwrap_err().to_string().contains("nested"));
        }
    }
    for (text, expected) in [
        (format!("0{}", "+1".repeat(1025)), "1024 operators"),
        (format!("up{{{}}}", r#"a=~".{1000}","#.repeat(60)), "more than 8 MiB"),
        (" ".repeat(70_000), "longer than"),
        (format!("sum by ({}) (up)", "a,".repeat(129)), "items"),
        (format!("up{{{}}}", r#"a=~"b","#.repeat(65)), "regular expressions"),
        (format!("{}1", "(a+a+a)+".repeat(100)), "selectors"),
    ] {
        assert!(Query::parse(&text).unwrap_err().to_string().contains(expected));
    }
}

fn words(text: &'static str) -> impl Strategy<Value = String> {
    select(Vec::from_iter(text.split(' '))).prop_map(str::to_owned)
}

/// Tokens, broken tokens and any characters, in any order.
fn token_soup() -> impl Strategy<Value = String> {
    let token = words(
        r#"load sum rate by on bool offset group_left or start step min_of ( ( ) ) { } [ ] , : @ = =~ != < - + ^ 1 5m 0x 1e . "a" " ' ` \ \u \7 #"#,
    );
    let piece = prop_oneof![8 => token, 2 => Just(" ".to_owned()), 1 => any::<char>().prop_map(String::from)];
    prop::collection::vec(piece, 0..14).prop_map(|pieces| pieces.concat())
}

/// Valid expressions of every function and operator, with extreme numbers.
fn valid_vector() -> impl Strategy<Value = String> {
    let selector = words(r#"load requests latency_bucket missing {pod="a"} old@1e12 load@end() vector(NaN)"#);
    selector.prop_recursive(3, 12, 2, |vector| {
        let scalar = || words("0 -1 0.5 2 NaN Inf -1e300 time() scalar(old)");
        let range = words("[1ms:] [1m:7s] [3m:]@100 [200y:50y]");
        let call = (select(FUNCTIONS), vector.clone(), scalar(), range).prop_map(|((name, function), vector, scalar, range)| {
            let arguments = function.signature().required.iter().map(|kind| match kind {
                ValueType::Scalar => scalar.clone(),
                ValueType::String => r#""pod""#.to_owned(),
                ValueType::InstantVector => vector.clone(),
                ValueType::RangeVector => format!("({vector}){range}"),
            });
            let call = format!("{name}({})", Vec::from_iter(arguments).join(","));
            if function.result_type() == ValueType::Scalar { format!("vector({call})") } else { call }
        });
        let operator = words("+ % ^ > ==bool or unless /on(job)group_left(pod) <ignoring(pod)group_right()");
        let aggregation = words("topk bottomk quantile limitk limit_ratio");
        prop_oneof![
            4 => call,
            1 => (vector.clone(), operator, vector.clone()).prop_map(|(a, operator, b)| format!("({a}) {operator} ({b})")),
            1 => (aggregation, scalar(), vector).prop_map(|(name, k, vector)| format!("{name} by (job) ({k}, {vector})")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn no_text_makes_the_parser_panic(text in token_soup()) {
        drop(Query::parse(&text));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn no_expression_makes_the_evaluator_panic(text in valid_vector()) {
        prop_assert!(Query::parse(&text).is_ok(), "{:?}", Query::parse(&text));
        let store = store();
        drop((store.instant(&text, 145_000), store.range(&text, 0, 450_000, 90_000)));
    }
}
