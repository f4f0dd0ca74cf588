//! Translates a regular expression from Go's syntax (RE2), which Prometheus and Loki use, into that of the `regex` crate.
//!
//! The two look alike and differ in silence: Go's `\w`, `\d`, `\s` and `\b` are ASCII, `\<` and a `{` that begins no count are
//! literals, and `--` and `&&` mean nothing in brackets. So nothing is copied: each item is parsed, and written in a form that has one
//! meaning. Groups keep their numbers and names.

use std::fmt::Write;

/// Go's limit on a count, and on the product of nested counts.
const REPEAT_MAX: u32 = 1_000;

/// The `regex` crate refuses deeper patterns anyway.
const DEPTH_MAX: usize = 250;

const POSIX_NAME_BYTES_MAX: usize = 32;
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

/// UTF-8 has no surrogates, so a class without other members matches nothing.
const NO_CHARACTER: &str = r"[^\x00-\x{10FFFF}]";

/// The error says why Go would refuse the pattern.
pub(crate) fn translate(pattern: &str) -> Result<String, String> {
    let mut translator = Translator { rest: pattern, out: String::with_capacity(pattern.len()) };
    translator.alternatives(0)?;
    if translator.rest.is_empty() { Ok(translator.out) } else { Err("unopened group".to_owned()) }
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl Translator<'_> {
    /// Translates up to a closing parenthesis or the end. Returns the greatest product of nested counts in that part.
    fn alternatives(&mut self, depth: usize) -> Result<u32, String> {
        // The product of the last item, if a repetition may follow.
        let (mut product_max, mut last) = (1, None::<u32>);
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            if let Some(count) = self.repetition()? {
                let product =
                    last.take().ok_or("a repetition must follow an item that is not repeated yet")?;
                product_max = product_max.max(product * count.max(1));
                if product_max > REPEAT_MAX {
                    return Err(format!("nested counts multiply to more than {REPEAT_MAX}"));
                }
            } else if self.accept(r"\Q") {
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                quoted.chars().for_each(|letter| self.push_literal(letter.into()));
                (self.rest, last) = (rest, if quoted.is_empty() { last } else { Some(1) });
            } else {
                last = self.item(depth)?;
                product_max = product_max.max(last.unwrap_or(1));
            }
        }
        Ok(product_max)
    }

    /// Translates a repetition operator if one is next, and returns its greatest count; 1 for `*`, `+` and `?`.
    fn repetition(&mut self) -> Result<Option<u32>, String> {
        let (length, count) = match self.rest.as_bytes()[0] {
            b'*' | b'+' | b'?' => (1, 1),
            b'{' => match parse_counts(self.rest) {
                Some((length, min, max)) if min <= max && max <= REPEAT_MAX => (length, max),
                Some(_) => {
                    return Err(format!("the counts of a repetition must ascend to at most {REPEAT_MAX}"));
                }
                None => return Ok(None),
            },
            _ => return Ok(None),
        };
        let (operator, rest) = self.rest.split_at(length + usize::from(self.rest[length..].starts_with('?')));
        self.out.push_str(operator);
        self.rest = rest;
        Ok(Some(count))
    }

    /// The item's product of counts; `None` if it cannot be repeated.
    fn item(&mut self, depth: usize) -> Result<Option<u32>, String> {
        let assertions = [(r"\A", r"\A"), (r"\z", r"\z"), (r"\b", r"(?-u:\b)"), (r"\B", r"(?-u:\B)")];
        let unchanged = ["^", "$", ".", "|"].map(|symbol| (symbol, symbol));
        if let Some((symbol, translated)) =
            assertions.into_iter().chain(unchanged).find(|(it, _)| self.accept(it))
        {
            self.out.push_str(translated);
            return Ok((symbol != "|").then_some(1));
        }
        if self.accept("(") {
            return self.group(depth + 1);
        }
        if self.accept("[") {
            self.bracketed_class()?;
        } else if !self.named_class()? {
            let code_point = self.character()?;
            self.push_literal(code_point);
        }
        Ok(Some(1))
    }

    fn group(&mut self, depth: usize) -> Result<Option<u32>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("its groups are nested more than {DEPTH_MAX} levels deep"));
        }
        if ["?=", "?!", "?<=", "?<!"].iter().any(|start| self.rest.starts_with(start)) {
            return Err("look-ahead and look-behind are not supported".to_owned());
        }
        if self.accept("?P<") || self.accept("?<") {
            let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let named = self.rest.split_once('>').filter(|(name, _)| is_name(name));
            let (name, rest) = named.ok_or("a group's name may have only letters, digits and underscores")?;
            self.out.extend(["(?P<", name, ">"]);
            self.rest = rest;
        } else if self.accept("?") {
            let flags = self.flags()?;
            if self.accept(")") {
                self.out.extend(["(?", flags.as_str(), ")"].into_iter().filter(|_| !flags.is_empty()));
                return Ok(None);
            }
            self.accept(":");
            self.out.extend(["(?", flags.as_str(), ":"]);
        } else {
            self.out.push('(');
        }
        let product = self.alternatives(depth)?;
        if !self.accept(")") {
            return Err("unclosed group".to_owned());
        }
        self.out.push(')');
        Ok(Some(product))
    }

    /// Reads flags up to a colon or a parenthesis. The result names each flag once.
    fn flags(&mut self) -> Result<String, String> {
        let invalid = || "the flags of a group are i, m, s and U".to_owned();
        let (flags, rest) = self.rest.split_at(self.rest.find([':', ')']).ok_or_else(invalid)?);
        let (set, cleared) = flags.split_once('-').unwrap_or((flags, ""));
        if flags.ends_with('-') || !set.chars().chain(cleared.chars()).all(|flag| "imsU".contains(flag)) {
            return Err(invalid());
        }
        self.rest = rest;
        let set = "imsU".chars().filter(|flag| set.contains(*flag) && !cleared.contains(*flag));
        let minus = (!cleared.is_empty()).then_some('-');
        Ok(set.chain(minus).chain("imsU".chars().filter(|flag| cleared.contains(*flag))).collect())
    }

    fn bracketed_class(&mut self) -> Result<(), String> {
        let opening = if self.accept("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        // The first item may be a bracket.
        self.class_item()?;
        while !self.accept("]") {
            self.class_item()?;
        }
        self.out.push(']');
        Ok(())
    }

    fn class_item(&mut self) -> Result<(), String> {
        if self.rest.is_empty() {
            return Err("unclosed character class".to_owned());
        }
        if let Some((name, rest)) = split_posix_class(self.rest) {
            if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
                return Err("unknown name of a class between [: and :]".to_owned());
            }
            self.out.extend(["[:", name, ":]"]);
            self.rest = rest;
            return Ok(());
        }
        if self.named_class()? {
            return Ok(());
        }
        let first = self.character()?;
        let is_range = self.rest.len() > 1 && !self.rest.starts_with("-]") && self.accept("-");
        let last = if is_range { self.character()? } else { first };
        if last < first {
            return Err("a range in brackets must ascend".to_owned());
        }
        let skip_surrogates =
            |code_point, other| if char::from_u32(code_point).is_some() { code_point } else { other };
        let (first, last) = (skip_surrogates(first, 0xe000), skip_surrogates(last, 0xd7ff));
        if last < first {
            self.out.push_str(NO_CHARACTER);
            return Ok(());
        }
        self.push_literal(first);
        if first < last {
            self.out.push('-');
            self.push_literal(last);
        }
        Ok(())
    }

    /// Translates a class such as `\d` or `\pL` if one is next. The result is valid within brackets too.
    fn named_class(&mut self) -> Result<bool, String> {
        let [b'\\', kind, ..] = *self.rest.as_bytes() else { return Ok(false) };
        let (members, rest) = match kind.to_ascii_lowercase() {
            b'd' => ("0-9", &self.rest[2..]),
            b's' => (r"\t\n\f\r ", &self.rest[2..]),
            b'w' => ("0-9A-Za-z_", &self.rest[2..]),
            b'p' => return self.unicode_class(kind == b'P').map(|()| true),
            _ => return Ok(false),
        };
        self.out.extend([if kind.is_ascii_uppercase() { "[^" } else { "[" }, members, "]"]);
        self.rest = rest;
        Ok(true)
    }

    fn unicode_class(&mut self, is_negated: bool) -> Result<(), String> {
        let after = &self.rest[2..];
        let split =
            after.strip_prefix('{').map_or_else(|| after.split_at_checked(1), |rest| rest.split_once('}'));
        let (name, rest) = split.unwrap_or_default();
        let (name, is_negated) =
            name.strip_prefix('^').map_or((name, is_negated), |name| (name, !is_negated));
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_- ".contains(&byte)) {
            return Err(r"\p must be followed by the name of a Unicode class".to_owned());
        }
        self.out.extend([if is_negated { r"\P{" } else { r"\p{" }, name, "}"]);
        self.rest = rest;
        Ok(())
    }

    /// Reads a character or an escape that stands for one.
    fn character(&mut self) -> Result<u32, String> {
        let is_escaped = self.accept(r"\");
        let mut letters = self.rest.chars();
        let letter = letters.next().ok_or("it ends with a backslash")?;
        let (escape, after) = (self.rest, letters.as_str());
        self.rest = after;
        if !is_escaped || (letter.is_ascii() && !letter.is_ascii_alphanumeric()) {
            return Ok(letter.into());
        }
        let octal_digits = escape.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        let (number, radix) = match letter {
            '0'..='9' if letter == '0' || octal_digits > 1 => (escape.split_at_checked(octal_digits), 8),
            '1'..='9' => return Err("backreferences are not supported".to_owned()),
            'x' => (
                after.strip_prefix('{').map_or_else(|| after.split_at_checked(2), |it| it.split_once('}')),
                16,
            ),
            _ => {
                let control = "abtnvfr".find(letter).filter(|_| letter != 'b');
                return control
                    .map(|index| 7 + index as u32)
                    .ok_or_else(|| format!(r"invalid escape \{letter}"));
            }
        };
        let (digits, rest) = number.unwrap_or_default();
        self.rest = rest;
        let code_point = u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'));
        code_point
            .filter(|it| *it <= char::MAX.into())
            .ok_or_else(|| r"\x must be followed by a code point".to_owned())
    }

    fn push_literal(&mut self, code_point: u32) {
        match char::from_u32(code_point) {
            Some(letter) if letter.is_alphanumeric() => self.out.push(letter),
            Some(_) => write!(self.out, r"\x{{{code_point:x}}}").expect("a string takes any text"),
            None => self.out.push_str(NO_CHARACTER),
        }
    }

    fn accept(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }
}

/// The name of the `[:name:]` that `text` starts with, and the rest. A longer search would make brackets full of `[:` quadratic.
fn split_posix_class(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix("[:")?;
    let length = text.as_bytes().windows(2).take(POSIX_NAME_BYTES_MAX).position(|pair| pair == b":]")?;
    Some((&text[..length], &text[length + 2..]))
}

/// The length, and the least and greatest count, of the `{n}`, `{n,}` or `{n,m}` that `text` starts with. `{n,}` counts as `{n}`.
fn parse_counts(text: &str) -> Option<(usize, u32, u32)> {
    let length = text[1..].find(|letter: char| !letter.is_ascii_digit() && letter != ',')? + 2;
    let counts = text.get(1..length)?.strip_suffix('}')?;
    let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
    let parse = |digits: &str| {
        let is_number =
            !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
        is_number.then(|| digits.parse().unwrap_or(u32::MAX))
    };
    Some((length, parse(min)?, parse(if max.is_empty() { min } else { max })?))
}

#[cfg(test)]
mod tests {
    use crate::pattern::{compile_pattern, compile_search_pattern};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Go's `regexp` gave these verdicts.
    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matching, other) in [
            ("/users/{id}.*", "/users/{id}/x", "/users/7"),
            ("a{,2}b{01}c{1,2,3}", "a{,2}b{01}c{1,2,3}", "abc"),
            (r"[\w-.]+", "web-1.x", "café"),
            (r"[\w.-]{1,253}", "web-1", "wéb"),
            (r"\Qa.b\E+", "a.bb", "axb"),
            ("[a-z0-9--]+", "web-1", "web_1"),
            ("[a&&b~~c[]+", "a&~[", "d"),
            ("[]a][^]a]", "]b", "]]"),
            (r"\<none\>", "<none>", "none"),
            (r"\d\s", "1 ", "٣\u{a0}"),
            (r"\D\S\W", "٣\u{b}é", "1aa"),
            (r"é\bx\By", "éxy", "ex y"),
            (r"\101\0\x41\x{e9}\t\v", "A\0Aé\t\u{b}", "101"),
            (r"(?ii)a(?i-i:b)(?)", "Ab", "AB"),
            (r"(?P<a>x)(?<b>y)", "xy", "x"),
            (r"\pL\p{^Greek}\PN[[:^alpha:][:digit:]]", "éa-1", "éα-1"),
            (r"[\x{d7ff}-\x{d900}]\x{d800}?", "\u{d7ff}", "\u{e000}"),
            ("a #b", "a #b", "a"),
        ] {
            let regex = compile_pattern(pattern, 1 << 20).unwrap_or_else(|why| panic!("{pattern}: {why}"));
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn what_go_refuses_is_refused() {
        let patterns = r"a** a*+ *a |+ a{1001} a{2,1} (a{40}){40} (?x)a (?u)a (?-)a (?=a) (?<!a) (a a) [a [] [z-a] [a-\d] [\b]
            [[:name:]] \1 \8 \e \Z \h \é \x4 \x{} \x{110000} \u0041 \p{gc=L} \p{Nope} \p \";
        for pattern in patterns.split_whitespace() {
            assert!(compile_pattern(pattern, 1 << 20).is_err(), "{pattern}");
        }
    }

    #[test]
    fn a_search_is_not_anchored_and_stops_at_line_breaks() {
        let regex = compile_search_pattern(r"a.\d", 1 << 20).unwrap();
        assert!(regex.is_match(b"\xff ab1 ") && !regex.is_match(b"a\n1"));
    }

    #[test]
    fn no_pattern_makes_the_translation_panic() {
        let pieces =
            Vec::from_iter(r"\ \ \Q \E \p \x ( (? (?P< > ) [ [: :] ] { } 1 0 , - ^ | * ? : i é w".split(' '));
        let random = &mut StdRng::seed_from_u64(1);
        for _ in 0..50_000 {
            let length = random.random_range(1..9);
            drop(super::translate(&String::from_iter(
                (0..length).map(|_| pieces[random.random_range(0..pieces.len())]),
            )));
        }
    }
}
