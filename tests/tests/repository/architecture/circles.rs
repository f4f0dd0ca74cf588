//! Dependency cycles among a crate's files: files that need each other cannot be read, tested or moved alone.
//!
//! A parent module and its children count like any other files. Only paths count: neither a `mod` declaration nor a call of a method
//! that another file implements is a use.

use super::modules::{Files, Modules, Path, Uses};
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Files that all depend on each other transitively, with the names that link them.
pub(crate) struct Circle(Uses);

impl Circle {
    /// All cycles of the crate whose root file is `root`.
    pub(crate) fn all(root: &str, files: Files<'_>) -> Vec<Self> {
        let uses = Modules::read(root, files).uses();
        let ways: BTreeMap<&Path, BTreeSet<&Path>> =
            uses.keys().map(|from| (from, reached(from, &uses))).collect_map();
        let reaches = |from: &Path, to: &Path| ways.get(from).is_some_and(|reached| reached.contains(to));
        let mut circles: BTreeMap<&Path, Uses> = BTreeMap::new();
        for (from, used) in &uses {
            // Every file of a circle finds the same first one in it.
            let Some(first) = ways[from].iter().find(|at| reaches(at, from)) else { continue };
            let within = used.iter().filter(|(to, _)| reaches(to, from));
            let within = within.map(|(to, names)| (to.clone(), names.clone())).collect();
            circles.entry(first).or_default().insert(from.clone(), within);
        }
        circles.into_values().map(Self).collect()
    }
}

/// The transitive dependencies of `from`; includes `from` only if it is in a cycle.
fn reached<'u>(from: &Path, uses: &'u Uses) -> BTreeSet<&'u Path> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(at) = next.pop() {
        for to in uses.get(at).into_iter().flat_map(BTreeMap::keys) {
            if reached.insert(to) {
                next.push(to);
            }
        }
    }
    reached
}

impl fmt::Display for Circle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = |path: &Path| if path.is_empty() { "crate".to_owned() } else { path.join("::") };
        for (from, used) in &self.0 {
            for (to, names) in used {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                writeln!(f, "{} uses {} of {}", file(from), names.join(", "), file(to))?;
            }
        }
        Ok(())
    }
}

/// The circles of a crate whose root is `lib.rs`, as text.
fn circles(files: &[(&str, &str)]) -> String {
    let file = |path: &str| files.iter().find(|(name, _)| *name == path).map(|(_, text)| (*text).to_owned());
    Circle::all("lib.rs", &file).iter().map(Circle::to_string).collect()
}

/// A cycle of any length is found, through imports and paths in code, and reported with the names that form it.
#[test]
fn circles_are_named() {
    let files = [
        ("lib.rs", "mod a; mod b; mod c; mod d;"),
        ("a.rs", "use crate::b::B; use crate::d; pub struct A;"),
        ("b.rs", "use crate::{d, c::{self, C, e as f}}; pub struct B;"),
        ("c.rs", "pub struct C; fn e() { super::a::A::new(); }"),
        ("d.rs", "use std::fmt;"),
    ];
    assert_eq!(circles(&files), "a uses B of b\nb uses C, c, e of c\nc uses A of a\n");
}

/// A child may use its parent, or the parent the child, but not both. The root is a parent too.
#[test]
fn parents_and_children_form_circles() {
    let files = [
        ("lib.rs", "mod a; pub struct L;"),
        ("a.rs", "mod b; use b::B; pub struct A;"),
        ("a/b/mod.rs", "mod c; use super::A; use crate::L; pub struct B;"),
        ("a/b/c.rs", "use crate::a::{A, b::B};"),
    ];
    assert_eq!(circles(&files), "a uses B of a::b\na::b uses A of a\n");
    let files = [("lib.rs", "mod a; pub use a::A; struct L;"), ("a.rs", "use crate::L; pub struct A;")];
    assert_eq!(circles(&files), "crate uses A of a\na uses L of crate\n");
}

/// A parent's re-export ties a file outside its folder to the parent. It does not tie the parent's children.
#[test]
fn circles_through_a_parents_exports_are_found() {
    let with = |c: &str| {
        circles(&[
            ("lib.rs", "mod a; mod c;"),
            ("a.rs", "pub mod b; mod d; pub use b::B; use d::D; use crate::c::C;"),
            ("a/b.rs", "pub struct B;"),
            ("a/d.rs", "use super::B; pub struct D;"),
            ("c.rs", c),
        ])
    };
    for c in ["use crate::a::B; pub struct C;", "pub struct C; fn f() { crate::a::B::new() }"] {
        assert_eq!(with(c), "a uses C of c\nc uses B of a\n", "{c}");
    }
    assert_eq!(with("use crate::a::b::B; pub struct C;"), "");
}

/// A visibility uses no module, and a file that names its own items is no cycle.
#[test]
fn visibilities_and_own_items_tie_nothing() {
    let files = [
        ("lib.rs", "mod a;"),
        ("a.rs", "mod b; use b::B;"),
        ("a/b.rs", "pub(in crate::a) struct B(pub(super) u8); mod inner { use super::B; }"),
    ];
    assert_eq!(circles(&files), "");
}

/// A function does not hide the module of the same name.
#[test]
fn a_module_is_found_beside_a_function_of_its_name() {
    let files = [
        ("lib.rs", "mod a; mod b; fn b() {}"),
        ("a.rs", "use crate::b; pub fn f() { b::g() }"),
        ("b.rs", "pub fn g() { crate::a::f() }"),
    ];
    assert_eq!(circles(&files), "a uses g of b\nb uses f of a\n");
}

/// A re-exported name counts for the file that defines it, also through glob re-exports.
#[test]
fn exports_are_followed() {
    let circle = "a uses B of b\nb uses A of a\n";
    for front in
        ["pub use crate::b::B;", "pub use crate::b::*;", "pub use crate::b::Other as B; pub use crate::b;"]
    {
        let files = [
            ("lib.rs", "mod a; mod b; mod front; pub use a::A;"),
            ("a.rs", "use crate::front::B; pub struct A;"),
            ("b.rs", "use crate::A; pub struct B; pub struct Other;"),
            ("front.rs", front),
        ];
        assert_eq!(circles(&files).replace("Other", "B"), circle, "{front}");
    }
    let endless =
        [("lib.rs", "mod a; mod b;"), ("a.rs", "pub use crate::b::X;"), ("b.rs", "pub use crate::a::X;")];
    assert_eq!(circles(&endless), "");
}

/// A path through a module counts for the file that it resolves to.
#[test]
fn modules_are_entered() {
    let files = [
        ("lib.rs", "mod a; mod b;"),
        ("a.rs", "use crate::b; fn f() { b::deep::g() } pub struct A;"),
        ("b.rs", "pub mod deep;"),
        ("b/deep.rs", "mod inner { use super::super::super::a::*; } pub fn g() {}"),
    ];
    assert_eq!(circles(&files), "a uses g of b::deep\nb::deep uses a of a\n");
}

/// Test code may use what it likes; what follows it counts again.
#[test]
fn tests_are_left_out() {
    let tests = "
        pub struct B;
        #[cfg(test)]
        use crate::{a::A};
        #[cfg(test)]
        #[derive(Debug)]
        pub(crate) struct Pair<T, U> { first: crate::a::A }
        #[cfg(test)]
        const fn one<T, U>() { crate::a::A }
        #[cfg(test)]
        const TWO: u8 = { crate::a::A; 2 };
        #[cfg(test)]
        mod in_a_file_that_is_not_read;
        struct Fields { #[cfg(test)] a: crate::a::A, b: u8, #[cfg(test)] c: crate::a::A }
        #[cfg(test)]
        mod tests { use super::*; use crate::a::A; }
    ";
    let with = |b: &str| {
        circles(&[("lib.rs", "mod a; mod b;"), ("a.rs", "use crate::b::B; pub struct A;"), ("b.rs", b)])
    };
    assert_eq!(with(tests), "");
    assert_eq!(with(&format!("{tests} fn f() {{ crate::a::A }}")), "a uses B of b\nb uses A of a\n");
}

/// Comments, strings, other crates of the same name and captured lifetimes tie nothing.
#[test]
fn only_names_of_ours_count() {
    let b = r##"
        // crate::a::A
        /* use crate::a::A; */
        use ::a::A;
        pub struct B;
        const TEXT: &str = "use crate::a::A;";
        const RAW: &str = r#"" use crate::a::A;"#;
        fn f<'a>(at: &'a u8) -> impl Fn() + use<'a> { a::g(); ::a::g(); Vec::<u8>::new() }
    "##;
    assert_eq!(
        circles(&[("lib.rs", "mod a; mod b;"), ("a.rs", "use crate::b::B; pub struct A;"), ("b.rs", b)]),
        ""
    );
}
