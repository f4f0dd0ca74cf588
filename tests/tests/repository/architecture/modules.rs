//! The modules of a crate, with what each imports and the paths that its code names. Test code is left out.

use super::source::{Token, tokens};
use std::collections::{BTreeMap, BTreeSet};

/// Names from the crate's root to a module, or from a module to an item.
pub(crate) type Path = Vec<String>;

/// Which file uses which, with the names that it takes from there. A file is called by the module that it holds.
pub(crate) type Uses = BTreeMap<Path, BTreeMap<Path, BTreeSet<String>>>;

/// Gives the text of a file by its path from the root's folder, where there is one.
pub(crate) type Files<'f> = &'f dyn Fn(&str) -> Option<String>;

/// The longest chain of re-exports to follow, so that a cyclic chain terminates.
const STEPS_MAX: u8 = 16;

/// Keywords before an item's name.
const ITEMS: [&str; 7] = ["struct", "enum", "trait", "type", "const", "static", "fn"];

/// Keywords of items that end with a semicolon, even if they contain braces, and of items that end with their body.
const VALUES: [&str; 5] = ["use", "const", "static", "type", "let"];
const BODIES: [&str; 10] =
    ["fn", "mod", "struct", "enum", "union", "trait", "impl", "async", "unsafe", "extern"];

/// A crate's modules by their paths; the root's is empty.
pub(crate) struct Modules(BTreeMap<Path, Module>);

/// A module, in a file of its own or between braces.
#[derive(Default)]
struct Module {
    /// The module that its file holds as a whole.
    file: Path,
    /// What each imported name stands for.
    imports: BTreeMap<String, Path>,
    /// Modules of which everything is imported.
    globs: Vec<Path>,
    /// The names of its own items.
    items: BTreeSet<String>,
    /// Every path that it names, those of imports among them.
    named: BTreeSet<Path>,
}

impl Modules {
    /// Reads the crate that begins with the file `root`.
    pub(crate) fn read(root: &str, files: Files<'_>) -> Self {
        let text = files(root).unwrap_or_else(|| panic!("no file {root}"));
        let mut modules = Self(BTreeMap::new());
        modules.add(Path::new(), Path::new(), &tokens(&text), files);
        modules
    }

    /// Adds the module at `path`, which is written in `file`, with those inside it.
    fn add(&mut self, path: Path, file: Path, mut rest: &[Token], files: Files<'_>) {
        let mut module = Module { file: file.clone(), ..Module::default() };
        let mut depth = 0;
        loop {
            rest = match rest {
                [] => break,
                [Token::Sign('#'), behind @ ..] if behind.first() == Some(&Token::Sign('[')) => {
                    let (attribute, behind) = bracketed(behind);
                    // A module with a `path` is another crate's file, and is checked there.
                    let is_foreign = matches!(attribute, [Token::Name(name), ..] if name == "path");
                    if is_foreign || is_for_tests(attribute) { behind_item(behind) } else { behind }
                }
                [Token::Sign('{'), behind @ ..] => {
                    depth += 1;
                    behind
                }
                [Token::Sign('}'), behind @ ..] => {
                    depth -= 1;
                    behind
                }
                // A visibility names a module without using it.
                [Token::Name(word), behind @ ..] if word == "pub" && starts_with_scope(behind) => {
                    bracketed(behind).1
                }
                // `use<…>` says which lifetimes a type captures.
                [Token::Name(word), trees @ ..]
                    if word == "use" && trees.first() != Some(&Token::Sign('<')) =>
                {
                    let end =
                        trees.iter().position(|token| *token == Token::Sign(';')).unwrap_or(trees.len());
                    module.import(&trees[..end], &[]);
                    &trees[end..]
                }
                [Token::Name(word), Token::Name(name), behind @ ..] if word == "mod" => {
                    let inner = below(&path, name);
                    if behind.first() == Some(&Token::Sign('{')) {
                        let (inside, behind) = bracketed(behind);
                        self.add(inner, file.clone(), inside, files);
                        behind
                    } else {
                        let place = inner.join("/");
                        let text =
                            files(&format!("{place}.rs")).or_else(|| files(&format!("{place}/mod.rs")));
                        let text = text.unwrap_or_else(|| panic!("no file for the module {place}"));
                        self.add(inner.clone(), inner, &tokens(&text), files);
                        behind
                    }
                }
                [Token::Name(word), Token::Name(name), ..]
                    if depth == 0 && ITEMS.contains(&word.as_str()) =>
                {
                    module.items.insert(name.clone());
                    &rest[1..]
                }
                [Token::Name(_), Token::Colons, ..] => {
                    let (path, behind) = names(rest);
                    module.named.insert(path);
                    behind
                }
                // A path that begins so is another crate's; behind a type's arguments it is the type's.
                [Token::Colons, behind @ ..] => names(behind).1,
                [_, behind @ ..] => behind,
            };
        }
        self.0.insert(path, module);
    }

    /// Which file uses which other. A name counts for the file that defines it. If a file outside a folder takes the name from the
    /// folder's parent module, it uses that module too.
    pub(crate) fn uses(&self) -> Uses {
        let mut uses = Uses::new();
        for (at, module) in &self.0 {
            for path in &module.named {
                let Some((there, item)) = self.find(at, path, STEPS_MAX) else { continue };
                let Some(name) = item.as_ref().or(there.last()) else { continue };
                let of_file = uses.entry(module.file.clone()).or_default();
                let parent =
                    self.last_module(at, path).filter(|it| there.starts_with(it) && !at.starts_with(it));
                for used in parent.iter().chain([&there]).map(|used| &self.0[used].file) {
                    if *used != module.file {
                        of_file.entry(used.clone()).or_default().insert(name.clone());
                    }
                }
            }
        }
        uses
    }

    /// The last module that `path` names, as written in the module `at`.
    fn last_module(&self, at: &[String], path: &[String]) -> Option<Path> {
        (1..=path.len()).rev().find_map(|length| {
            let (there, item) = self.find(at, &path[..length], STEPS_MAX)?;
            item.is_none().then_some(there)
        })
    }

    /// Resolves `path` in the module `at` to the defining module, and to the item unless the path names the module itself.
    /// `None` for another crate's items.
    fn find(&self, at: &[String], path: &[String], steps: u8) -> Option<(Path, Option<String>)> {
        let (mut at, mut rest) = (at.to_vec(), path);
        while let Some((first, behind)) = rest.split_first() {
            match first.as_str() {
                "crate" => at.clear(),
                "super" => drop(at.pop()?),
                "self" => {}
                _ => break,
            }
            rest = behind;
        }
        let module = self.0.get(&at)?;
        let is_known =
            |name: &String| module.imports.contains_key(name) || self.0.contains_key(&below(&at, name));
        let is_ours = rest.len() < path.len() || rest.first().is_some_and(is_known);
        if is_ours { self.follow(at, rest, steps) } else { None }
    }

    /// The same for a path that goes on below the module `at`. What no import brings there is taken to be defined there.
    fn follow(&self, mut at: Path, mut path: &[String], steps: u8) -> Option<(Path, Option<String>)> {
        while let Some((name, behind)) = path.split_first() {
            let module = self.0.get(&at)?;
            let inner = below(&at, name);
            // A module and an item may have one name: only a module has more below it.
            let is_item = module.items.contains(name) || module.imports.contains_key(name);
            if self.0.contains_key(&inner) && !(is_item && behind.is_empty()) {
                at = inner;
            } else if let Some(import) = module.imports.get(name) {
                return self.find(&at, &[import.as_slice(), behind].concat(), steps.checked_sub(1)?);
            } else {
                let there = self.through_globs(&at, name, steps);
                return Some((there.unwrap_or(at), Some(name.clone())));
            }
            path = behind;
        }
        Some((at, None))
    }

    /// The module that defines `name`, if the module `at` imports it by a glob.
    fn through_globs(&self, at: &Path, name: &String, steps: u8) -> Option<Path> {
        let module = &self.0[at];
        if module.items.contains(name) {
            return None;
        }
        module.globs.iter().find_map(|glob| {
            let steps = steps.checked_sub(1)?;
            let (there, _) = self.find(at, glob, steps)?;
            let from = &self.0[&there];
            let has_it = from.items.contains(name) || from.imports.contains_key(name);
            let found = has_it.then(|| self.follow(there, std::slice::from_ref(name), steps))?;
            found.map(|(there, _)| there)
        })
    }
}

impl Module {
    /// Takes in the imports that commas separate, each below `above`.
    fn import(&mut self, mut rest: &[Token], above: &[String]) {
        while !rest.is_empty() {
            let mut path = above.to_vec();
            // What it is called here; a list, or everything, has no name of its own.
            let mut name = above.last().cloned();
            loop {
                rest = match rest {
                    [] => break,
                    [Token::Sign(','), behind @ ..] => {
                        rest = behind;
                        break;
                    }
                    [Token::Sign('{'), ..] => {
                        let (inside, behind) = bracketed(rest);
                        self.import(inside, &path);
                        name = None;
                        behind
                    }
                    [Token::Sign('*'), behind @ ..] => {
                        self.globs.push(path.clone());
                        self.named.insert(path.clone());
                        name = None;
                        behind
                    }
                    [Token::Name(word), Token::Name(alias), behind @ ..] if word == "as" => {
                        name = Some(alias.clone());
                        behind
                    }
                    // In a list it stands for what the list is of.
                    [Token::Name(word), behind @ ..] if word == "self" && !path.is_empty() => behind,
                    [Token::Name(next), behind @ ..] => {
                        path.push(next.clone());
                        name = Some(next.clone());
                        behind
                    }
                    // A path that begins so is another crate's: no module of ours has an empty name.
                    [Token::Colons, behind @ ..] if path.is_empty() => {
                        path.push(String::new());
                        behind
                    }
                    [_, behind @ ..] => behind,
                };
            }
            if let Some(name) = name {
                self.named.insert(path.clone());
                self.imports.insert(name, path);
            }
        }
    }
}

/// The path of a module or item below the module `at`.
fn below(at: &[String], name: &str) -> Path {
    at.iter().map(String::as_str).chain([name]).map(str::to_owned).collect()
}

/// The names that `tokens` begin with, joined by `::`, and what follows them.
fn names(mut tokens: &[Token]) -> (Path, &[Token]) {
    let mut names = Path::new();
    while let [Token::Name(name), behind @ ..] = tokens {
        names.push(name.clone());
        tokens = behind;
        match behind {
            [Token::Colons, next @ ..] if matches!(next.first(), Some(Token::Name(_))) => tokens = next,
            _ => break,
        }
    }
    (names, tokens)
}

/// What stands between the bracket that `tokens` begin with and its partner, and what follows that.
fn bracketed(tokens: &[Token]) -> (&[Token], &[Token]) {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Sign('(' | '[' | '{') => depth += 1,
            Token::Sign(')' | ']' | '}') => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return (&tokens[1..at], &tokens[at + 1..]);
        }
    }
    panic!("a bracket without its partner: {tokens:?}")
}

/// Whether `tokens` begin with the `(in path)` of a visibility.
fn starts_with_scope(tokens: &[Token]) -> bool {
    matches!(tokens, [Token::Sign('('), Token::Name(word), ..] if word == "in")
}

/// Whether an attribute is `cfg(test)`.
fn is_for_tests(attribute: &[Token]) -> bool {
    match attribute {
        [Token::Name(cfg), Token::Sign('('), Token::Name(test), Token::Sign(')')] => {
            cfg == "cfg" && test == "test"
        }
        _ => false,
    }
}

/// What follows the item, field or statement that `tokens` begin with.
fn behind_item(mut tokens: &[Token]) -> &[Token] {
    while let [Token::Sign('#'), behind @ ..] = tokens {
        tokens = bracketed(behind).1;
    }
    let words = tokens.iter().filter_map(|token| match token {
        Token::Name(word) if !["pub", "crate", "super", "in"].contains(&word.as_str()) => Some(word.as_str()),
        _ => None,
    });
    let words: Vec<&str> = words.take(2).collect();
    let (is_value, has_body) = match words[..] {
        ["const", next] if BODIES.contains(&next) => (false, true),
        [first, ..] => (VALUES.contains(&first), BODIES.contains(&first)),
        [] => (false, false),
    };
    loop {
        tokens = match tokens {
            [] | [Token::Sign(')' | ']' | '}'), ..] => return tokens,
            [Token::Sign(';'), behind @ ..] => return behind,
            [Token::Sign(','), behind @ ..] if !is_value && !has_body => return behind,
            [Token::Sign('{'), ..] if !is_value => return bracketed(tokens).1,
            [Token::Sign('(' | '[' | '{'), ..] => bracketed(tokens).1,
            [_, behind @ ..] => behind,
        };
    }
}
