//! Compiles the regular expressions that users send, in Go's syntax, at a bounded cost.
//!
//! The `regex` crate limits only the size of the finished automaton. Before that it expands classes, and folds their case one
//! code point at a time; afterwards a search keeps the position of each group for each state. So the syntax tree is measured first.

use crate::go_syntax::translate;
use regex::{Regex, RegexBuilder, bytes};
use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_automata::util::syntax;
use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag, Flags, Visitor};

const CAPTURE_GROUPS_MAX: usize = 64;

/// Each class such as `\pL` expands to hundreds of ranges.
const NAMED_CLASSES_MAX: usize = 256;

/// Each item in brackets sorts those before it again.
const CLASS_ITEMS_MAX: usize = 4096;

const ALL_CODE_POINTS: usize = 0x11_0000;

/// Some tens of milliseconds, and enough for `(?i)[\p{L}\p{N}_]`.
const FOLDED_CODE_POINTS_MAX: usize = 5_000_000;

/// What a matcher may cache while it searches.
pub(crate) const SEARCH_CACHE_BYTES: usize = 512 << 10;

/// Compiles `pattern`, in Go's syntax, to at most `bytes_max`, so that it matches only whole values and `.` also matches a line break.
///
/// # Errors
/// One line that says why the pattern is invalid or too costly.
pub fn compile_pattern(pattern: &str, bytes_max: usize) -> Result<Regex, String> {
    RegexBuilder::new(&check_and_anchor(pattern)?)
        .dot_matches_new_line(true)
        .size_limit(bytes_max)
        .build()
        .map_err(last_line)
}

/// As [`compile_pattern`], but it matches anywhere in a text, and `.` matches no line break. No class matches bytes that are not UTF-8.
///
/// # Errors
/// As `compile_pattern`.
pub fn compile_search_pattern(pattern: &str, bytes_max: usize) -> Result<bytes::Regex, String> {
    bytes::RegexBuilder::new(&check(pattern)?).size_limit(bytes_max).build().map_err(last_line)
}

/// As [`compile_pattern`], but the result has no groups and knows its size.
pub(crate) fn compile_matcher(pattern: &str, bytes_max: usize) -> Result<meta::Regex, String> {
    let config = meta::Config::new()
        .which_captures(WhichCaptures::Implicit)
        .nfa_size_limit(Some(bytes_max))
        .hybrid_cache_capacity(SEARCH_CACHE_BYTES);
    let (syntax, anchored) = (syntax::Config::new().dot_matches_new_line(true), check_and_anchor(pattern)?);
    meta::Builder::new().configure(config).syntax(syntax).build(&anchored).map_err(|error| {
        match error.syntax_error() {
            Some(error) => last_line(error),
            None => format!("it compiles to more than {bytes_max} bytes"),
        }
    })
}

fn check_and_anchor(pattern: &str) -> Result<String, String> {
    Ok(format!("^(?:{})$", check(pattern)?))
}

/// The pattern in the syntax of `regex`, if it is valid by itself and cheap enough.
fn check(pattern: &str) -> Result<String, String> {
    let translated = translate(pattern)?;
    let tree = Parser::new().parse(&translated).map_err(|error| error.kind().to_string())?;
    ast::visit(&tree, PatternCost::default())?;
    Ok(translated)
}

fn last_line(error: impl ToString) -> String {
    error.to_string().lines().next_back().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Upper bounds of the work that a pattern causes.
#[derive(Default)]
struct PatternCost {
    capture_groups: usize,
    named_classes: usize,
    class_items: usize,
    /// Whether any part does. All classes then count as folded.
    ignores_case: bool,
    folded_code_points: usize,
    /// The brackets around the current item, each of which folds it again.
    depth: usize,
}

impl PatternCost {
    fn note_flags(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    fn count_folded(&mut self, code_points: usize, times: usize) {
        self.folded_code_points = self.folded_code_points.saturating_add(code_points * times);
    }
}

impl Visitor for PatternCost {
    type Output = ();
    type Err = String;

    fn finish(self) -> Result<(), String> {
        if self.capture_groups > CAPTURE_GROUPS_MAX {
            Err(format!("it has more than {CAPTURE_GROUPS_MAX} capture groups: write (?:a|b) for (a|b)"))
        } else if self.named_classes > NAMED_CLASSES_MAX {
            Err(format!(r"it has more than {NAMED_CLASSES_MAX} classes such as \pL"))
        } else if self.class_items > CLASS_ITEMS_MAX {
            Err(format!("it has more than {CLASS_ITEMS_MAX} items in brackets"))
        } else if self.ignores_case && self.folded_code_points > FOLDED_CODE_POINTS_MAX {
            Err("it has too many wide classes to ignore case: remove (?i), or use narrower ones".to_owned())
        } else {
            Ok(())
        }
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), String> {
        match node {
            Ast::Flags(set) => self.note_flags(&set.flags),
            Ast::Group(group) => match group.flags() {
                Some(flags) => self.note_flags(flags),
                None => self.capture_groups += 1,
            },
            Ast::ClassUnicode(_) => {
                self.named_classes += 1;
                self.count_folded(ALL_CODE_POINTS, 1);
            }
            Ast::ClassBracketed(_) => self.depth = 1,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), String> {
        self.class_items += 1;
        self.count_folded(code_points_max(item), self.depth);
        match item {
            ClassSetItem::Unicode(_) => {
                self.named_classes += 1;
                self.count_folded(ALL_CODE_POINTS, 1);
            }
            ClassSetItem::Bracketed(_) => self.depth += 1,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_post(&mut self, item: &ClassSetItem) -> Result<(), String> {
        self.depth -= usize::from(matches!(item, ClassSetItem::Bracketed(_)));
        Ok(())
    }
}

/// The most code points that `item` adds to its class, without those of the items within it.
fn code_points_max(item: &ClassSetItem) -> usize {
    match item {
        ClassSetItem::Empty(_) | ClassSetItem::Union(_) => 0,
        ClassSetItem::Bracketed(class) if !class.negated => 0,
        ClassSetItem::Literal(_) => 1,
        ClassSetItem::Range(range) => range.end.c as usize - range.start.c as usize + 1,
        ClassSetItem::Ascii(class) if !class.negated => 128,
        _ => ALL_CODE_POINTS,
    }
}
