//! Glob patterns as in shells and Redis: `*`, `?`, `[a-c]`, `[^a]` and `\`.

/// Whether a text matches a glob pattern. The time is bounded by the product of their lengths.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut seen) = (0, 0);
    // The position after the last star, and how much of the text it has consumed.
    let mut star: Option<(usize, usize)> = None;
    loop {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            star = Some((at, seen));
            continue;
        }
        let next = match (text.get(seen), pattern.get(at)) {
            (None, None) => return true,
            (Some(byte), Some(_)) => match_byte(&pattern[at..], *byte),
            _ => None,
        };
        match (next, star) {
            (Some(length), _) => (at, seen) = (at + length, seen + 1),
            (None, Some((behind, taken))) if taken < text.len() => {
                star = Some((behind, taken + 1));
                (at, seen) = (behind, taken + 1);
            }
            (None, _) => return false,
        }
    }
}

/// Returns the length of the pattern's first element if that matches the byte.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', rest @ ..] => {
            let is_turned = rest.first() == Some(&b'^');
            let (mut at, mut is_in) = (usize::from(is_turned), false);
            loop {
                match &rest[at.min(rest.len())..] {
                    [] => break,
                    [b']', ..] => {
                        at += 1;
                        break;
                    }
                    [b'\\', escaped, ..] => {
                        is_in |= *escaped == byte;
                        at += 2;
                    }
                    [from, b'-', to, ..] => {
                        is_in |= (*from.min(to)..=*from.max(to)).contains(&byte);
                        at += 3;
                    }
                    [own, ..] => {
                        is_in |= *own == byte;
                        at += 1;
                    }
                }
            }
            (is_in != is_turned).then_some(at + 1)
        }
        [own, ..] => (*own == byte).then_some(1),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match() {
        for (pattern, yes, no) in [
            ("", "", "a"),
            ("*", "abc", "\0"),
            ("a*c*", "abcd", "abd"),
            ("h?llo", "hallo", "hllo"),
            ("h[a-e]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("\\*a", "*a", "ba"),
            ("[\\]]", "]", "\\"),
            ("*a*a*a*b", "aaaaaab", "aaaaaa"),
        ] {
            assert!(matches(pattern.as_bytes(), yes.as_bytes()), "{pattern} {yes}");
            assert!(pattern == "*" || !matches(pattern.as_bytes(), no.as_bytes()), "{pattern} {no}");
        }
        let long = ["a*".repeat(50), "b".to_owned()].concat();
        assert!(!matches(long.as_bytes(), &[b'a'; 5_000]));
    }
}
