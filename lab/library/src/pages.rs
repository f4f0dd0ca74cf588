//! The text of the pages. The binary embeds it.
//!
//! A debug build in a checkout's `target` folder reads the checkout's pages instead, so that editing one compiles nothing.

mod folder;

use std::sync::LazyLock;

/// The name of the page that lists the others.
pub const INDEX: &str = "README";

/// A page's file name without `.md`, and its Markdown.
type NamedPage = (&'static str, &'static str);

const EMBEDDED: &[NamedPage] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// All pages, ordered by name.
pub(crate) static PAGES: LazyLock<Vec<NamedPage>> =
    LazyLock::new(|| cfg!(reads_checkout).then(read_checkout).flatten().unwrap_or_else(|| EMBEDDED.to_vec()));

/// The name and title of each page but the index.
pub fn titles() -> impl Iterator<Item = (&'static str, &'static str)> {
    let pages = PAGES.iter().filter(|(name, _)| *name != INDEX);
    pages
        .map(|(name, markdown)| (*name, markdown.lines().next().unwrap_or_default().trim_start_matches("# ")))
}

/// A page's Markdown; the index for an empty name.
pub fn find_page(name: &str) -> Option<&'static str> {
    let name = if name.is_empty() { INDEX } else { name.trim_end_matches(".md") };
    PAGES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, markdown)| *markdown)
}

/// `None` if the program was copied out of its checkout.
fn read_checkout() -> Option<Vec<NamedPage>> {
    let program = std::env::current_exe().ok()?;
    let checkout = program.ancestors().find(|folder| folder.ends_with("target"))?.parent()?;
    let pages = folder::read_pages(&checkout.join("docs/learn")).ok()?;
    Some(pages.into_iter().map(|(name, text)| -> NamedPage { (name.leak(), text.leak()) }).collect())
}
