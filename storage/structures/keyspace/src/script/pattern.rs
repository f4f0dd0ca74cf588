//! Bounds Lua's pattern matching, which is C code that can take exponential time and recurse without limit.
//!
//! Before the C function runs, a metered dry run makes the same attempts in the same order. Results and error messages still come
//! from C. The dry run stops at a malformed pattern exactly where C raises its error, and must never stop sooner than C does.

use super::meter::{AbortReason, ScriptMeter};
use mlua::{Function, Lua, Value};
use std::rc::Rc;

/// The deepest recursion: about one level for each repetition and parenthesis of a pattern. Later versions of Lua have the same.
const DEPTH_MAX: usize = 200;

/// Lua's own limit.
const CAPTURES_MAX: usize = 32;

/// The meter is charged once this many steps have accumulated.
const CHARGE_STEPS: usize = 4_096;

/// This many bytes that C scans or compares in bulk count as one step.
const BYTES_PER_STEP: usize = 32;

/// Why a dry run ends without a result.
#[derive(Debug)]
enum PatternDryRunError {
    /// C raises an error of its own at this point.
    Malformed,
    /// The C function must not run.
    Limit(mlua::Error),
}

/// Where a match ends, if there is one.
type MatchResult = Result<Option<usize>, PatternDryRunError>;

#[derive(Clone, Copy)]
enum CaptureState {
    Open(usize),
    Closed(usize, usize),
    Position,
}

struct PatternDryRunMatcher<'a> {
    text: &'a [u8],
    /// Up to the first zero byte, where a pattern ends in Lua 5.1.
    pattern: &'a [u8],
    captures: Vec<CaptureState>,
    meter: &'a ScriptMeter,
    uncharged_steps: usize,
}

/// The checks of `find`, `match`, `gmatch` and `gsub`, as `sandbox.lua` takes them.
pub(super) fn create_pattern_checks(
    lua: &Lua,
    meter: &Rc<ScriptMeter>,
) -> mlua::Result<(Function, Function, Function, Function)> {
    let [for_find, for_match, for_gmatch, for_gsub] = std::array::from_fn(|_| meter.clone());
    Ok((
        lua.create_function(move |lua, (text, pattern, start, is_plain): (Value, Value, i64, bool)| {
            dry_run_pattern(lua, &for_find, (text, pattern), |matcher, whole_pattern| {
                let start = matcher.position_to_offset(start);
                match is_plain || !matcher.pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
                    true => matcher.find_plain(start, whole_pattern),
                    false => matcher.find_match_end(start).map(drop),
                }
            })
        })?,
        lua.create_function(move |lua, (text, pattern, start): (Value, Value, i64)| {
            dry_run_pattern(lua, &for_match, (text, pattern), |matcher, _| {
                matcher.find_match_end(matcher.position_to_offset(start)).map(drop)
            })
        })?,
        lua.create_function(move |lua, arguments| {
            dry_run_pattern(lua, &for_gmatch, arguments, |matcher, _| {
                matcher.count_matches(false, i64::MAX, 0).map(drop)
            })
        })?,
        lua.create_function(
            move |lua, (text, pattern, replacement_bytes, count): (Value, Value, usize, i64)| {
                dry_run_pattern(lua, &for_gsub, (text, pattern), |matcher, _| {
                    matcher.count_matches(matcher.is_anchored(), count, replacement_bytes).map(drop)
                })
            },
        )?,
    ))
}

fn dry_run_pattern(
    lua: &Lua,
    meter: &ScriptMeter,
    (text, pattern): (Value, Value),
    run: impl FnOnce(&mut PatternDryRunMatcher<'_>, &[u8]) -> Result<(), PatternDryRunError>,
) -> mlua::Result<()> {
    // C rejects arguments of other types.
    let (Some(text), Some(pattern)) = (lua.coerce_string(text)?, lua.coerce_string(pattern)?) else {
        return Ok(());
    };
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut matcher = PatternDryRunMatcher::new(&text, &pattern, meter);
    match run(&mut matcher, &pattern) {
        Ok(()) | Err(PatternDryRunError::Malformed) => meter.charge_steps(matcher.uncharged_steps),
        Err(PatternDryRunError::Limit(error)) => Err(error),
    }
}

impl<'a> PatternDryRunMatcher<'a> {
    fn new(text: &'a [u8], pattern: &'a [u8], meter: &'a ScriptMeter) -> Self {
        let length = pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len());
        let uncharged_steps = length / BYTES_PER_STEP;
        Self { text, pattern: &pattern[..length], captures: Vec::new(), meter, uncharged_steps }
    }

    /// The offset of a position that counts from 1, or from the end if it is negative.
    fn position_to_offset(&self, position: i64) -> usize {
        let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
        match position {
            ..0 => self.text.len().saturating_sub(distance),
            _ => distance.saturating_sub(1).min(self.text.len()),
        }
    }

    fn is_anchored(&self) -> bool {
        self.pattern.first() == Some(&b'^')
    }

    fn charge_steps(&mut self, steps: usize) -> Result<(), PatternDryRunError> {
        self.uncharged_steps += steps;
        if self.uncharged_steps >= CHARGE_STEPS {
            self.meter
                .charge_steps(std::mem::take(&mut self.uncharged_steps))
                .map_err(PatternDryRunError::Limit)?;
        }
        Ok(())
    }

    fn find_plain(&mut self, mut at: usize, needle: &[u8]) -> Result<(), PatternDryRunError> {
        let Some(first) = needle.first() else { return Ok(()) };
        loop {
            let skipped = self.text[at..].iter().position(|byte| byte == first);
            self.charge_steps(1 + (skipped.unwrap_or(self.text.len() - at) + needle.len()) / BYTES_PER_STEP)?;
            match skipped {
                Some(skipped) if !self.text[at + skipped..].starts_with(needle) => at += skipped + 1,
                _ => return Ok(()),
            }
        }
    }

    /// The end of the first match from `start` on.
    fn find_match_end(&mut self, start: usize) -> MatchResult {
        let is_anchored = self.is_anchored();
        for at in start..=if is_anchored { start } else { self.text.len() } {
            self.captures.clear();
            if let Some(end) = self.match_at(at, usize::from(is_anchored), 0)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// The number of matches, `count_max` at most. Each costs `match_steps` more.
    fn count_matches(
        &mut self,
        is_anchored: bool,
        count_max: i64,
        match_steps: usize,
    ) -> Result<i64, PatternDryRunError> {
        let (mut at, mut count) = (0, 0);
        while count < count_max && at <= self.text.len() {
            self.captures.clear();
            let end = self.match_at(at, usize::from(is_anchored), 0)?;
            if end.is_some() {
                count += 1;
                self.charge_steps(match_steps)?;
            }
            if is_anchored {
                break;
            }
            at = end.unwrap_or(at).max(at + 1);
        }
        Ok(count)
    }

    /// Matches the pattern from `item` on against the text from `at` on.
    fn match_at(&mut self, mut at: usize, mut item: usize, depth: usize) -> MatchResult {
        if depth > DEPTH_MAX {
            return Err(PatternDryRunError::Limit(
                self.meter.abort_script(AbortReason::Limit("ERR pattern too complex".into())),
            ));
        }
        loop {
            self.charge_steps(1)?;
            let (next_at, next_item) = match self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', ..] => return self.open_capture(CaptureState::Position, (at, item + 2), depth),
                [b'(', ..] => return self.open_capture(CaptureState::Open(at), (at, item + 1), depth),
                [b')', ..] => return self.close_capture(at, item + 1, depth),
                [b'%', b'b', open, close, ..] => (self.match_balanced(at, open, close)?, item + 4),
                [b'%', b'f', b'[', ..] => self.match_frontier(at, item + 2)?,
                [b'%', b'b' | b'f', ..] => return Err(PatternDryRunError::Malformed),
                [b'%', digit @ b'0'..=b'9', ..] => (self.match_back_reference(at, digit)?, item + 2),
                _ => {
                    let class = self.parse_class(item)?;
                    let after = item + class.len();
                    let is_match = self.is_match(class, at)?;
                    match self.pattern.get(after) {
                        Some(b'?') => {
                            if is_match && let Some(end) = self.match_at(at + 1, after + 1, depth + 1)? {
                                return Ok(Some(end));
                            }
                            (Some(at), after + 1)
                        }
                        Some(b'*') => return self.match_greedy(class, (at, after + 1), depth),
                        Some(b'+') if is_match => {
                            return self.match_greedy(class, (at + 1, after + 1), depth);
                        }
                        Some(b'-') => return self.match_lazy(class, (at, after + 1), depth),
                        _ => (is_match.then_some(at + 1), after),
                    }
                }
            };
            let Some(next_at) = next_at else { return Ok(None) };
            (at, item) = (next_at, next_item);
        }
    }

    fn match_greedy(&mut self, class: &[u8], (start, item): (usize, usize), depth: usize) -> MatchResult {
        let mut end = start;
        while self.is_match(class, end)? {
            end += 1;
        }
        for at in (start..=end).rev() {
            if let Some(end) = self.match_at(at, item, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn match_lazy(&mut self, class: &[u8], (mut at, item): (usize, usize), depth: usize) -> MatchResult {
        loop {
            let end = self.match_at(at, item, depth + 1)?;
            if end.is_some() || !self.is_match(class, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open_capture(
        &mut self,
        capture: CaptureState,
        (at, item): (usize, usize),
        depth: usize,
    ) -> MatchResult {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(PatternDryRunError::Malformed);
        }
        self.captures.push(capture);
        let end = self.match_at(at, item, depth + 1)?;
        self.captures.pop();
        Ok(end)
    }

    fn close_capture(&mut self, at: usize, item: usize, depth: usize) -> MatchResult {
        let last_open = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            CaptureState::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = last_open.ok_or(PatternDryRunError::Malformed)?;
        self.captures[index] = CaptureState::Closed(start, at);
        let end = self.match_at(at, item, depth + 1)?;
        self.captures[index] = CaptureState::Open(start);
        Ok(end)
    }

    fn match_back_reference(&mut self, at: usize, digit: u8) -> MatchResult {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))).copied() {
            None | Some(CaptureState::Open(_)) => Err(PatternDryRunError::Malformed),
            Some(CaptureState::Position) => Ok(None),
            Some(CaptureState::Closed(start, end)) => {
                self.charge_steps((end - start) / BYTES_PER_STEP)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
        }
    }

    fn match_balanced(&mut self, start: usize, open: u8, close: u8) -> MatchResult {
        if self.text.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1;
        for at in start + 1..self.text.len() {
            self.charge_steps(1)?;
            match self.text[at] {
                byte if byte == close && unclosed == 1 => return Ok(Some(at + 1)),
                byte if byte == close => unclosed -= 1,
                byte if byte == open => unclosed += 1,
                _ => {}
            }
        }
        Ok(None)
    }

    /// `at` if the set at `item` begins to match there, and the next item.
    fn match_frontier(
        &mut self,
        at: usize,
        item: usize,
    ) -> Result<(Option<usize>, usize), PatternDryRunError> {
        let set = self.parse_class(item)?;
        self.charge_steps(set.len())?;
        let byte = |at: Option<usize>| at.and_then(|at| self.text.get(at)).copied().unwrap_or(0);
        let is_frontier = !is_in_set(set, byte(at.checked_sub(1))) && is_in_set(set, byte(Some(at)));
        Ok((is_frontier.then_some(at), item + set.len()))
    }

    /// The part of the pattern at `item` that stands for one byte.
    fn parse_class(&self, item: usize) -> Result<&'a [u8], PatternDryRunError> {
        let rest = &self.pattern[item..];
        let length = match rest[0] {
            b'%' => 2,
            b'[' => {
                let mut end = if rest.get(1) == Some(&b'^') { 2 } else { 1 };
                loop {
                    end += if *rest.get(end).ok_or(PatternDryRunError::Malformed)? == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        rest.get(..length).ok_or(PatternDryRunError::Malformed)
    }

    fn is_match(&mut self, class: &[u8], at: usize) -> Result<bool, PatternDryRunError> {
        self.charge_steps(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| match class {
            [b'.'] => true,
            [literal] => literal == byte,
            [b'%', letter] => is_in_class(*letter, *byte),
            set => is_in_set(set, *byte),
        }))
    }
}

/// Whether `set`, given with its brackets, contains the byte.
fn is_in_set(set: &[u8], byte: u8) -> bool {
    let is_negated = set[1] == b'^';
    let (mut at, end) = (1 + usize::from(is_negated), set.len() - 1);
    while at < end {
        let (is_member, length) = match set[at] {
            b'%' => (is_in_class(set[at + 1], byte), 2),
            low if set[at + 1] == b'-' && at + 2 < end => ((low..=set[at + 2]).contains(&byte), 3),
            literal => (literal == byte, 1),
        };
        if is_member {
            return !is_negated;
        }
        at += length;
    }
    is_negated
}

/// Whether the class `%letter` contains the byte, in the C locale.
fn is_in_class(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::sample::select;
    use std::time::Duration;

    const ITEMS: &[&str] = &[
        "a", "a", "b", ".", ".", "*", "+", "-", "?", "(", ")", "()", "(.)", "(a*)", "^", "$", "%", "%1",
        "%2", "%0", "[", "]", "[^", "[a-c]", "[%]]", "%bab", "%b", "%f", "%f[a]", "%a", "%S", "%p", "%z",
        "\0",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        /// The dry run ends where Lua's own matcher ends, finds as many matches, and gives up only where that raises an error.
        #[test]
        fn dry_run_agrees_with_lua(
            text in prop::collection::vec(select(&b"aaab ]-\x0b\0\xff"[..]), 0..8),
            pattern in prop::collection::vec(select(ITEMS), 0..6),
            start in -9..9_i64,
        ) {
            let (lua, meter, pattern) = (Lua::new(), ScriptMeter::new(Duration::from_secs(3_600), &Default::default()), pattern.concat());
            let mut matcher = PatternDryRunMatcher::new(&text, pattern.as_bytes(), &meter);
            let native = |call: &str| {
                let arguments = (lua.create_string(&text).unwrap(), pattern.as_str(), start);
                let source = format!("local text, pattern, start = ... return (select(2, {call}))");
                lua.load(source).call::<Option<i64>>(arguments).map_err(|error| error.to_string())
            };
            let count = matcher.count_matches(matcher.is_anchored(), i64::MAX, 0);
            prop_assert_eq!(count.ok(), native("text:gsub(pattern, '')").ok().flatten());
            let end = native("text:find(pattern, start)");
            let is_plain = !matcher.pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
            // C notices an unfinished capture only after the match.
            if !is_plain && !end.as_ref().is_err_and(|error| error.contains("unfinished capture")) {
                let found = matcher.find_match_end(matcher.position_to_offset(start));
                prop_assert_eq!(found.ok().map(|end| end.map(|end| end as i64)), end.ok());
            }
        }
    }
}
