//! A tokenizer for Rust source that drops comments, strings and numbers.

/// A piece of source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// A name or a keyword.
    Name(String),
    /// `::`.
    Colons,
    /// Any other sign.
    Sign(char),
}

/// The tokens of `source`.
pub(crate) fn tokens(source: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let taken = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => comment(rest),
            '"' => string(rest),
            '\'' => character(rest),
            ':' if rest.starts_with("::") => {
                tokens.push(Token::Colons);
                2
            }
            _ if is_of_name(first) => {
                let (name, after) = rest.split_at(name(rest));
                let string = string_behind(name, after);
                if string == 0 && !first.is_ascii_digit() {
                    tokens.push(Token::Name(name.to_owned()));
                }
                name.len() + string
            }
            _ => {
                if !first.is_whitespace() {
                    tokens.push(Token::Sign(first));
                }
                first.len_utf8()
            }
        };
        rest = &rest[taken..];
    }
    tokens
}

fn is_of_name(character: char) -> bool {
    character == '_' || character.is_alphanumeric()
}

/// The length in bytes of the name at the start of `text`.
fn name(text: &str) -> usize {
    text.find(|character| !is_of_name(character)).unwrap_or(text.len())
}

/// The length in bytes of the block comment at the start of `text`; block comments nest.
fn comment(text: &str) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while let Some(first) = text[at..].chars().next() {
        let step = match &text[at..] {
            rest if rest.starts_with("/*") => 1,
            rest if rest.starts_with("*/") => -1,
            _ => 0,
        };
        depth += step;
        at += if step == 0 { first.len_utf8() } else { 2 };
        if depth == 0 {
            return at;
        }
    }
    text.len()
}

/// The length in bytes of the string literal at the start of `text`.
fn string(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, character) in text.char_indices().skip(1) {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// The length in bytes of the raw, byte or C string at the start of `text`, after `prefix`; 0 if there is none.
fn string_behind(prefix: &str, text: &str) -> usize {
    match prefix {
        "b" | "c" if text.starts_with('"') => string(text),
        "r" | "br" | "cr" => {
            let hashes = text.len() - text.trim_start_matches('#').len();
            let Some(inside) = text[hashes..].strip_prefix('"') else { return 0 };
            let end = format!("\"{}", "#".repeat(hashes));
            hashes + 1 + inside.find(&end).map_or(inside.len(), |at| at + end.len())
        }
        _ => 0,
    }
}

/// The length in bytes of the character literal or lifetime at the start of `text`.
fn character(text: &str) -> usize {
    let mut behind = text.char_indices().skip(1);
    match (behind.next(), behind.next()) {
        // What is escaped may be a quote itself.
        (Some((_, '\\')), _) => behind.find(|(_, of)| *of == '\'').map_or(text.len(), |(at, _)| at + 1),
        (_, Some((at, '\''))) => at + 1,
        _ => 1 + name(&text[1..]),
    }
}

/// Only names and signs are left, wherever quotes and slashes stand.
#[test]
fn comments_and_strings_are_no_source() {
    let source = r####"
        a // b "c
        /* d /* e */ f */ g("h // \" i", r#"j " k"#, b"l", br"\", 'm', '\'', '\u{6e}', 0x6f) // p
        q<'r>('"', s::t) r"u" v
    "####;
    let names: Vec<String> = tokens(source)
        .into_iter()
        .filter_map(|token| match token {
            Token::Name(name) => Some(name),
            Token::Colons | Token::Sign(_) => None,
        })
        .collect();
    assert_eq!(names, ["a", "g", "q", "s", "t", "v"]);
    let signs = [Token::Name("a".into()), Token::Colons, Token::Sign('*'), Token::Sign(';')];
    assert_eq!(tokens("a::*;"), signs);
}
