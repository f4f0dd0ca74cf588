//! A program may match a released enum exhaustively and build a released struct field by field, so neither may change.

#[path = "../../tests/architecture/source.rs"]
mod source;

use source::{Token, tokens};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The faults that the simulator injects. The list grows with the simulator, and has no effect in a released build.
const EXEMPT: &str = "enum Mutation { AcknowledgeBeforeSync";

/// Every public enum and struct of the last release that programs can take apart has the same variants and fields today.
/// A type may move to another file or crate, and get a new name if the old one stays as an alias.
#[test]
#[cfg_attr(not(has_release), ignore = "this checkout lacks the commit of the last release")]
fn released_types_are_unchanged() {
    let released = exhaustive_types(Path::new(env!("OUT_DIR")));
    let current = exhaustive_types(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    assert!(released.iter().any(|shape| shape.starts_with("enum Expect ")), "the release was not read");
    let changed: Vec<_> = released.difference(&current).filter(|it| !it.starts_with(EXEMPT)).collect();
    assert!(changed.is_empty(), "these released types were changed or removed: {changed:#?}");
}

/// A new variant, a new field and a new `#[non_exhaustive]` are changes; the order of named fields is none.
#[test]
fn changes_are_noticed() {
    let released = shapes_in("pub enum A { X, Y { a: u8, b: u8 } } pub struct B { pub a: u8 }");
    assert_eq!(released, shapes_in("pub enum A { X, Y { b: u8, a: u8 } } pub struct B { pub a: u8 }"));
    for changed in [
        "pub enum A { X, Y { a: u8, b: u8 }, Z } pub struct B { pub a: u8 }",
        "pub enum A { X(u8), Y { a: u8, b: u8 } } pub struct B { pub a: u8 }",
        "pub enum A { X, Y { a: u8, b: u8 } } pub struct B { pub a: u8, pub b: u8 }",
        "pub enum A { X, Y { a: u8, b: u8 } } pub struct B { pub a: u8, b: u8 }",
        "pub enum A { X, Y { a: u8, b: u8 } } #[non_exhaustive] pub struct B { pub a: u8 }",
    ] {
        assert_eq!(released.difference(&shapes_in(changed)).count(), 1, "{changed}");
    }
}

/// The shapes of the types in all libraries of the product below `root`.
fn exhaustive_types(root: &Path) -> BTreeSet<String> {
    let parents =
        ["", "flotilla", "libs", "services", "storage/files", "storage/telemetry", "storage/topics"];
    // The release has only some of them.
    let parents = parents.into_iter().map(|parent| root.join(parent)).filter(|parent| parent.exists());
    let crates = parents.flat_map(|parent| children(&parent));
    let is_library = |folder: &PathBuf| folder.join("src/lib.rs").exists() && !folder.ends_with("tests");
    let mut pending: Vec<_> = crates.filter(is_library).map(|folder| folder.join("src")).collect();
    let (mut shapes, mut aliases) = (BTreeSet::new(), Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(children(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).expect("a readable source file");
            shapes.extend(shapes_in(&source));
            aliases.extend(aliases_in(&source));
        }
    }
    let under_alias = |(name, alias): &(String, String)| -> Vec<String> {
        let (name, alias) = (format!(" {name} {{"), format!(" {alias} {{"));
        shapes
            .iter()
            .filter(|shape| shape.contains(&name))
            .map(|shape| shape.replace(&name, &alias))
            .collect()
    };
    let aliased: Vec<String> = aliases.iter().flat_map(under_alias).collect();
    shapes.into_iter().chain(aliased).collect()
}

/// The pairs in `pub use self::{Name as Alias, …}`, by which a renamed type keeps its released name.
fn aliases_in(source: &str) -> Vec<(String, String)> {
    let lists = source.split("\npub use self::").skip(1).filter_map(|rest| rest.split(';').next());
    let pairs =
        lists.flat_map(|list| list.split([',', '{', '}'])).filter_map(|it| it.trim().split_once(" as "));
    pairs.map(|(name, alias)| (name.to_owned(), alias.to_owned())).collect()
}

fn children(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()).collect()
}

fn shapes_in(source: &str) -> BTreeSet<String> {
    shapes_of(&trees(&mut tokens(source).into_iter()))
}

fn shapes_of(trees: &[Tree]) -> BTreeSet<String> {
    let ends_item = |tree: &Tree| matches!(tree, Tree::Group('{', _) | Tree::Leaf(Token::Sign(';')));
    let shapes = trees.split_inclusive(ends_item).flat_map(|item| match item {
        // `settings!` declares the struct within it.
        [.., called, Tree::Leaf(Token::Sign('!')), Tree::Group('{', body)]
            if name(called) == Some("settings") =>
        {
            shapes_of(body)
        }
        _ => shape(item).into_iter().collect(),
    });
    shapes.collect()
}

/// A token, or all that stands between a bracket and its partner.
enum Tree {
    Leaf(Token),
    Group(char, Vec<Tree>),
}

fn trees(tokens: &mut impl Iterator<Item = Token>) -> Vec<Tree> {
    let mut parsed = Vec::new();
    while let Some(token) = tokens.next() {
        match token {
            Token::Sign(open @ ('(' | '[' | '{')) => parsed.push(Tree::Group(open, trees(tokens))),
            Token::Sign(')' | ']' | '}') => break,
            token => parsed.push(Tree::Leaf(token)),
        }
    }
    parsed
}

fn name(tree: &Tree) -> Option<&str> {
    match tree {
        Tree::Leaf(Token::Name(name)) => Some(name),
        _ => None,
    }
}

/// The name of a public, exhaustive type with those of its variants and fields.
fn shape(item: &[Tree]) -> Option<String> {
    let is_non_exhaustive = |tree: &Tree| matches!(tree, Tree::Group('[', inner) if inner.first().and_then(name) == Some("non_exhaustive"));
    let start = item.iter().position(|tree| name(tree) == Some("pub"))?;
    let (kind, type_name) = (name(item.get(start + 1)?)?, name(item.get(start + 2)?)?);
    if item.iter().any(is_non_exhaustive) {
        return None;
    }
    let members = members(&item[start..]);
    let described = match kind {
        "enum" => sorted(members.iter().filter_map(|variant| {
            Some(format!("{}({})", variant.iter().find_map(name)?, field_names(&self::members(variant))))
        })),
        "struct" if members.iter().all(|field| is_public(field)) => field_names(&members),
        _ => return None,
    };
    Some(format!("{kind} {type_name} {{ {described} }}"))
}

/// The variants or fields in the body of a type or variant.
fn members(item: &[Tree]) -> Vec<&[Tree]> {
    let body = item.iter().rev().find_map(|tree| match tree {
        Tree::Group('(' | '{', body) => Some(&body[..]),
        _ => None,
    });
    // Commas between angle brackets separate type arguments; the `>` of `->` closes nothing, and `<<` opens nothing.
    let (mut depth, mut previous) = (0, ' ');
    let is_separator = |tree: &Tree| {
        let sign = if let Tree::Leaf(Token::Sign(sign)) = tree { *sign } else { ' ' };
        depth += i32::from(sign == '<') - i32::from(sign == '>' && previous != '-');
        depth -= 2 * i32::from(sign == '<' && previous == '<');
        previous = sign;
        sign == ',' && depth == 0
    };
    body.unwrap_or_default().split(is_separator).filter(|member| !member.is_empty()).collect()
}

/// Whether a field is `pub` and not `pub(crate)` or the like.
fn is_public(field: &[Tree]) -> bool {
    let is_restriction = |tree: &Tree| matches!(tree, Tree::Group('(', inner) if matches!(inner.first().and_then(name), Some("crate" | "super" | "in")));
    field.windows(2).any(|pair| name(&pair[0]) == Some("pub") && !is_restriction(&pair[1]))
}

/// The fields of a tuple go by their positions.
fn field_names(fields: &[&[Tree]]) -> String {
    sorted(fields.iter().enumerate().map(|(position, field)| {
        let named = field.windows(2).find(|pair| matches!(pair[1], Tree::Leaf(Token::Sign(':'))));
        named.and_then(|pair| name(&pair[0])).map_or_else(|| position.to_string(), str::to_owned)
    }))
}

fn sorted(names: impl Iterator<Item = String>) -> String {
    Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ")
}
