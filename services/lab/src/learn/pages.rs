//! The text of the pages. The binary embeds it.
//!
//! A debug build in a checkout's `target` folder reads the checkout's pages instead, so that editing one compiles nothing.

mod folder;

use std::sync::LazyLock;

/// A page's file name without `.md`, and its Markdown.
type NamedPage = (&'static str, &'static str);

const EMBEDDED: &[NamedPage] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// All pages, ordered by name.
pub(super) static PAGES: LazyLock<Vec<NamedPage>> =
    LazyLock::new(|| cfg!(reads_checkout).then(read_checkout).flatten().unwrap_or_else(|| EMBEDDED.to_vec()));

/// `None` if the program was copied out of its checkout.
fn read_checkout() -> Option<Vec<NamedPage>> {
    let program = std::env::current_exe().ok()?;
    let checkout = program.ancestors().find(|folder| folder.ends_with("target"))?.parent()?;
    let pages = folder::read_pages(&checkout.join("docs/learn")).ok()?;
    Some(pages.into_iter().map(|(name, text)| -> NamedPage { (name.leak(), text.leak()) }).collect())
}
