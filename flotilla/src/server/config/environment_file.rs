//! The syntax of systemd's `EnvironmentFile=`, as systemd.exec(5) describes it. It is not a shell's: nothing is expanded, `export`
//! is not known, and a comment needs a line of its own.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// The assignments in `text`; the last one of a name wins. Names are not validated.
pub(super) fn parse_assignments(text: &str) -> BTreeMap<String, String> {
    let (mut input, mut variables) = (text.chars().peekable(), BTreeMap::new());
    while input.peek().is_some() {
        skip_blanks(&mut input);
        let is_comment = matches!(input.peek(), Some('#' | ';'));
        let is_in_name = |next: &char| !LINE_ENDS.contains(next) && (is_comment || *next != '=');
        let name: String = std::iter::from_fn(|| input.next_if(is_in_name)).collect();
        if input.next() == Some('=') {
            variables.insert(name.trim_end_matches(BLANKS).to_owned(), parse_value(&mut input));
        }
    }
    variables
}

fn skip_blanks(input: &mut Peekable<Chars<'_>>) {
    while input.next_if(|next| BLANKS.contains(next)).is_some() {}
}

/// Any quoted parts, and then the rest of the line, in which quotes are ordinary characters.
fn parse_value(input: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    loop {
        skip_blanks(input);
        match input.next_if(|next| matches!(next, '\'' | '"')) {
            Some('"') => push_double_quoted(input, &mut value),
            Some(quote) => value.extend(input.by_ref().take_while(|next| *next != quote)),
            None => break,
        }
    }
    let mut trimmed_len = value.len();
    while let Some(next) = input.next_if(|next| !LINE_ENDS.contains(next)) {
        match next {
            '\\' => value.extend(input.next().filter(|escaped| !LINE_ENDS.contains(escaped))),
            _ => value.push(next),
        }
        if !BLANKS.contains(&next) {
            trimmed_len = value.len();
        }
    }
    value.truncate(trimmed_len);
    value
}

fn push_double_quoted(input: &mut Peekable<Chars<'_>>, value: &mut String) {
    while let Some(next) = input.next().filter(|next| *next != '"') {
        match input.next_if(|escaped| next == '\\' && "\"\\`$\n".contains(*escaped)) {
            Some('\n') => {}
            escaped => value.push(escaped.unwrap_or(next)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Comments, blanks, quotes, escapes and line ends mean what they mean to systemd.
    #[test]
    fn the_syntax_is_systemds() {
        for (text, value) in [
            ("A=3", "3"),
            ("# A=1\n ; A='2\n\nno assignment\n\tA = 3 \r\n", "3"),
            ("A=1\nA=\n", ""),
            ("A=3 # no comment", "3 # no comment"),
            ("A='a\\\n $b ' \n", "a\\\n $b "),
            ("A=\"a\\\"\\$\\n\\\nb\"", "a\"$\\nb"),
            ("A='a' \"b\" c'd'", "abc'd'"),
            ("A=a,\\\nb\\ \n", "a,b "),
        ] {
            assert_eq!(
                parse_assignments(text),
                BTreeMap::from([("A".to_owned(), value.to_owned())]),
                "{text:?}"
            );
        }
    }

    proptest::proptest! {
        /// Any text is parsed to its end, and comes back unchanged from between double quotes.
        #[test]
        fn quoted_text_is_kept(text in "[aé=#;$'\"\\\\ \r\n]{0,20}") {
            assert!(parse_assignments(&text).len() <= text.matches('=').count());
            let quoted = format!("A=\"{}\"\n", text.replace('\\', "\\\\").replace('"', "\\\""));
            assert_eq!(parse_assignments(&quoted)["A"], text);
        }
    }
}
