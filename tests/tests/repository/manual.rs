//! The manual's structure: links and mentions lead to pages, the index and the site reach every page, and named tests exist.

use crate::architecture::files;
use crate::rows::holds_test;
use crate::{read, root};
use common::btree::CollectBTree;
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

const INDEX: &str = "docs/README.md";

/// The site's table of contents, which is not a page itself.
const SUMMARY: &str = "docs/SUMMARY.md";

/// The pages of protocols that stock clients speak, below `docs/use`.
const ENDPOINT_PAGES: [&str; 11] = [
    "discovery/consul",
    "etcd/README",
    "files/s3",
    "files/tftp",
    "logs/opentelemetry",
    "logs/syslog",
    "messaging/kafka",
    "metrics/graphite",
    "metrics/statsd",
    "redis/README",
    "zookeeper/README",
];

const ENDPOINT_SECTIONS: [&str; 8] = [
    "Enabling",
    "Authentication",
    "Usage",
    "Guarantees",
    "Supported features",
    "Differences",
    "Limits",
    "Tested programs",
];

/// Every Markdown file, by its path from the root.
static PAGES: LazyLock<BTreeMap<PathBuf, PageOutline>> = LazyLock::new(|| {
    files(root(), ".md").iter().map(|path| (from_root(path), PageOutline::parse(&read(path)))).collect_map()
});

#[derive(Default)]
struct PageOutline {
    headings: Vec<(HeadingLevel, String)>,
    /// The text and the destination of each link or picture that stays in the repository.
    links: Vec<(String, String)>,
}

impl PageOutline {
    fn parse(markdown: &str) -> Self {
        let (mut outline, mut text, mut open_links) = (Self::default(), String::new(), Vec::new());
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::End(TagEnd::Heading(level)) => outline.headings.push((level, text.clone())),
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    open_links.push((text.len(), dest_url));
                }
                Event::End(TagEnd::Link | TagEnd::Image) => {
                    let (start, destination) = open_links.pop().expect("a link starts before it ends");
                    if !destination.contains("://") {
                        outline.links.push((text[start..].to_owned(), destination.into_string()));
                    }
                }
                Event::Text(words) | Event::Code(words) => text += &words,
                _ => {}
            }
        }
        outline
    }

    fn has_anchor(&self, anchor: &str) -> bool {
        self.headings.iter().any(|(_, heading)| {
            let words = heading.to_lowercase().replace(' ', "-");
            words.chars().filter(|it| it.is_alphanumeric() || matches!(it, '-' | '_')).eq(anchor.chars())
        })
    }
}

fn from_root(path: &Path) -> PathBuf {
    path.strip_prefix(root()).expect("the file is in the repository").to_owned()
}

/// The file, by its path from the root, and the anchor that `destination` means in the file `source`.
fn resolve<'a>(source: &Path, destination: &'a str) -> (PathBuf, &'a str) {
    let (file, anchor) = destination.split_once('#').unwrap_or((destination, ""));
    let mut path = source.to_owned();
    if !file.is_empty() {
        path.pop();
    }
    for component in Path::new(file).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => assert!(path.pop(), "{destination} leaves the repository"),
            name => path.push(name),
        }
    }
    (path, anchor)
}

fn exists((file, anchor): &(PathBuf, &str)) -> bool {
    match PAGES.get(file) {
        Some(page) => anchor.is_empty() || page.has_anchor(anchor),
        None => anchor.is_empty() && root().join(file).exists(),
    }
}

/// Whether the page at this path from the root exists, with the heading that its anchor names.
pub fn page_exists(path: &str) -> bool {
    exists(&resolve(Path::new(""), path))
}

fn linked_files(page: &Path) -> impl Iterator<Item = PathBuf> {
    let links = PAGES.get(page).into_iter().flat_map(|outline| &outline.links);
    links.map(|(_, destination)| resolve(page, destination).0)
}

fn manual_pages() -> impl Iterator<Item = &'static PathBuf> {
    PAGES.keys().filter(|path| path.starts_with("docs") && !path.ends_with(SUMMARY))
}

/// Every link of every Markdown file points to an existing file and heading.
#[test]
fn pages_link_to_what_is_there() {
    let links = PAGES.iter().flat_map(|(path, page)| page.links.iter().map(move |(_, link)| (path, link)));
    let (intact, broken): (Vec<_>, Vec<_>) = links.partition(|(path, link)| exists(&resolve(path, link)));
    assert!(broken.is_empty(), "these links lead nowhere: {broken:#?}");
    assert!(intact.len() > 500, "only {} links were found", intact.len());
}

/// Each word of `text` that is the path of a page in `docs`, with its anchor.
fn mentioned_pages(text: &str) -> impl Iterator<Item = &str> {
    let mentions = text.match_indices("docs/").filter_map(|(start, _)| {
        text[start..].split(|it: char| !it.is_ascii_alphanumeric() && !"/-_.#".contains(it)).next()
    });
    mentions
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.ends_with(".md") || word.contains(".md#"))
}

/// Every page and heading exists that a help text, an error, the console, a deployment's file or a comment names.
#[test]
fn the_source_names_existing_pages() {
    let (mut mentions, mut broken) = (0, Vec::new());
    for file in files(root(), "") {
        let bytes = std::fs::read(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        for mention in str::from_utf8(&bytes).into_iter().flat_map(mentioned_pages) {
            mentions += 1;
            if !page_exists(mention) {
                broken.push(format!("{}: {mention}", from_root(&file).display()));
            }
        }
    }
    assert!(broken.is_empty(), "these pages or headings do not exist: {broken:#?}");
    assert!(mentions > 50, "only {mentions} mentions were found");
}

#[test]
fn a_mention_ends_before_its_sentence_does() {
    let text = "see DOCS/a.md. Or (DOCS/b/c.md#one-two), not DOCS/report.pdf".replace("DOCS", "docs");
    let found = Vec::from_iter(mentioned_pages(&text).map(|mention| &mention["docs".len()..]));
    assert_eq!(found, ["/a.md", "/b/c.md#one-two"]);
}

/// A reader reaches every page from the index by at most two links.
#[test]
fn every_page_is_within_two_links_of_the_index() {
    let near = Vec::from_iter(linked_files(Path::new(INDEX)));
    let further = near.iter().filter(|page| !page.ends_with(SUMMARY)).flat_map(|page| linked_files(page));
    let reached: BTreeSet<PathBuf> = further.chain(near.iter().cloned()).chain([INDEX.into()]).collect_set();
    let missed = Vec::from_iter(manual_pages().filter(|page| !reached.contains(*page)));
    assert!(missed.is_empty(), "link these from {INDEX}, or from a page that it links to: {missed:#?}");
}

/// mdBook builds only the pages that its table of contents lists.
#[test]
fn the_site_has_every_page() {
    let listed: BTreeSet<PathBuf> = linked_files(Path::new(SUMMARY)).collect_set();
    let missed = Vec::from_iter(manual_pages().filter(|page| !listed.contains(*page)));
    assert!(missed.is_empty(), "add these to {SUMMARY}: {missed:#?}");
}

#[test]
fn every_endpoints_page_has_the_same_sections() {
    for name in ENDPOINT_PAGES {
        let headings = &PAGES[&Path::new("docs/use").join(name).with_extension("md")].headings;
        let sections = headings.iter().filter(|(level, _)| *level == HeadingLevel::H2);
        assert_eq!(Vec::from_iter(sections.map(|(_, title)| title)), ENDPOINT_SECTIONS, "{name}");
    }
}

/// Each link from the guarantees into the source names a test of that file.
#[test]
fn the_guarantees_name_existing_tests() {
    let page = Path::new("docs/concepts/guarantees.md");
    let links = PAGES[page].links.iter().map(|(name, link)| (name, resolve(page, link).0));
    let tests = Vec::from_iter(links.filter(|(_, file)| !file.starts_with("docs")));
    assert!(tests.len() > 40, "only {} tests are named", tests.len());
    for (name, file) in tests {
        let source = read(&file);
        let is_there = match file.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => holds_test(&source, name),
            Some("py") => source.contains(&format!("def {name}(")),
            _ => panic!("{} is neither Rust nor Python", file.display()),
        };
        assert!(is_there, "{} has no test {name}", file.display());
    }
}
