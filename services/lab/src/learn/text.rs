//! Renders a page for the terminal: wrapped paragraphs, indented commands, and the target of each link after its text.

use crate::terminal::line::{PLAIN, plain_text, span, words, wrap};
use lab_library::LinkTarget;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::mem::take;
use unicode_width::UnicodeWidthStr;

pub(super) fn render_text(markdown: &str, width: usize) -> String {
    let wrapped = |prefix: &str, text: String| match text.trim() {
        "" => String::new(),
        text => plain_text(&wrap(vec![span(PLAIN, prefix)], words(PLAIN, text), width)),
    };
    let (mut page, mut block, mut target) = (String::new(), String::new(), String::new());
    // The list item or table cell that `block` belongs to begins with this.
    let mut prefix = String::new();
    let mut item_number = None;
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Text(text) => block += &text,
            Event::Code(code) => block += &format!("`{code}`"),
            Event::SoftBreak | Event::HardBreak => block.push(' '),
            Event::Start(Tag::Link { dest_url, .. }) => target = describe_target(&dest_url),
            Event::End(TagEnd::Link) => block += &format!(" {target}"),
            Event::Start(Tag::List(first)) => item_number = first,
            Event::Start(Tag::Item) => {
                page += &wrapped(&prefix, take(&mut block));
                prefix = item_number.map_or("- ".to_owned(), |number| format!("{number}. "));
                item_number = item_number.map(|number| number + 1);
            }
            Event::End(TagEnd::Item) => page += &wrapped(&take(&mut prefix), take(&mut block)),
            // A row's first cell heads the others, because the tables are too wide for columns.
            Event::End(TagEnd::TableCell) => {
                page += &wrapped(&std::mem::replace(&mut prefix, "    ".to_owned()), take(&mut block));
            }
            Event::End(TagEnd::TableHead | TagEnd::TableRow) => prefix.clear(),
            Event::End(TagEnd::Heading(_)) => {
                let rule = "-".repeat(block.width().min(width));
                page += &format!("{}{rule}\n", wrapped("", take(&mut block)));
            }
            Event::End(TagEnd::Paragraph) => page += &(wrapped(&take(&mut prefix), take(&mut block)) + "\n"),
            Event::End(TagEnd::CodeBlock) => {
                page.extend(take(&mut block).lines().map(|line| format!("    {line}\n")));
                page.push('\n');
            }
            Event::End(TagEnd::List(_) | TagEnd::Table) => page.push('\n'),
            _ => {}
        }
    }
    page.trim_end().to_owned() + "\n"
}

fn describe_target(destination: &str) -> String {
    match LinkTarget::of(destination) {
        LinkTarget::Page(name) => {
            format!("[{}]", name.split('#').next().unwrap_or_default())
        }
        LinkTarget::Url(_) => format!("({destination})"),
        LinkTarget::RepositoryFile(path) => format!("({path})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_stay_whole_and_links_name_their_targets() {
        let page = "# Raft\n\nSee\n[Paxos](paxos.md).\n\n<!-- x -->\n```sh\nflotilla lab raft --scenario leader-crash\n```\n1. one\n2. two\n";
        let expected = "Raft\n----\nSee Paxos [paxos].\n\n    flotilla lab raft --scenario leader-crash\n\n1. one\n2. two\n";
        assert_eq!(render_text(page, 30), expected);
    }
}
