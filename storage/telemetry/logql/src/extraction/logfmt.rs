//! Splits a line into `key=value` and `key="a value"`.

use std::borrow::Cow;

/// The pairs of `text`. A key alone has an empty value. After a malformed pair, the next word is tried.
pub(super) fn pairs(text: &str) -> impl Iterator<Item = Result<(&str, Cow<'_, str>), &'static str>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches(is_blank);
        (!rest.is_empty())
            .then(|| read_pair(&mut rest).inspect_err(|_| rest = rest.trim_start_matches(|it| !is_blank(it))))
    })
}

fn read_pair<'a>(rest: &mut &'a str) -> Result<(&'a str, Cow<'a, str>), &'static str> {
    let key = read_word(rest);
    if key.is_empty() || rest.starts_with('"') {
        return Err("a key is missing or has a quotation mark");
    }
    let Some(after) = rest.strip_prefix('=') else { return Ok((key, "".into())) };
    *rest = after;
    if rest.starts_with('"') {
        return read_quoted(rest).map(|value| (key, value));
    }
    let value = read_word(rest);
    if rest.starts_with(['=', '"']) { Err("a value needs quotation marks") } else { Ok((key, value.into())) }
}

fn read_word<'a>(rest: &mut &'a str) -> &'a str {
    let word;
    (word, *rest) =
        rest.split_at(rest.find(|it| is_blank(it) || it == '=' || it == '"').unwrap_or(rest.len()));
    word
}

/// The escapes are those of JSON.
fn read_quoted<'a>(rest: &mut &'a str) -> Result<Cow<'a, str>, &'static str> {
    let mut is_escaped = false;
    let is_end = |byte: u8| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    };
    let Some(length) = rest.bytes().skip(1).position(is_end) else {
        *rest = "";
        return Err("a quoted value has no end");
    };
    let quoted;
    (quoted, *rest) = rest.split_at(length + 2);
    match quoted.contains('\\') {
        true => serde_json::from_str::<String>(quoted)
            .map(Cow::Owned)
            .map_err(|_| "a quoted value has a bad escape"),
        false => Ok(quoted[1..=length].into()),
    }
}

fn is_blank(letter: char) -> bool {
    letter <= ' '
}
