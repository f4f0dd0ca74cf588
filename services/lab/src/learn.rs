//! The pages of `docs/learn`, which the binary embeds: in the console at `/lab/learn`, and as `flotilla lab learn`.

mod html;
mod link;
mod pages;
mod text;

use crate::output_flags::OutputFlags;
use crate::terminal::line::text_width;
use maud::{PreEscaped, html};
use pages::PAGES;
use serde_json::json;
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_cli::terminal::format_columns;
use service_host::html::breadcrumbs;
use service_host::{ConsolePage, Markup, NavGroup, PageNotFound};
use std::process::ExitCode;

const INDEX: &str = "README";

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
#[command(after_long_help = "Example:\n  flotilla lab learn raft")]
pub(crate) struct LearnArgs {
    #[command(subcommand)]
    command: Option<LearnCommand>,
    /// The page's name, such as raft
    page: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(clap::Subcommand)]
enum LearnCommand {
    /// List the pages, each with its question
    #[command(after_long_help = "Example:\n  flotilla lab learn list")]
    List(OutputFlags),
    /// Print a page
    #[command(after_long_help = "Example:\n  flotilla lab learn show raft")]
    Show {
        /// The page's name
        page: String,
        #[command(flatten)]
        output: OutputFlags,
    },
}

/// The tab Learn of the console's Lab, which the service `learn` serves.
pub fn learn_page() -> ConsolePage {
    ConsolePage::new("Learn", async |_, request| Ok(render_page(&request.path)?))
        .in_group(NavGroup::Cluster)
        .tab_of("lab")
}

pub(crate) fn run(args: LearnArgs) -> Result<ExitCode, Failure> {
    match args.command {
        Some(LearnCommand::List(output)) => print_list(output),
        Some(LearnCommand::Show { page, output }) => print_page(&page, output, Failure::Missing),
        None => print_page(args.page.as_deref().unwrap_or(INDEX), args.output, Failure::Usage),
    }
}

fn print_list(output: OutputFlags) -> Result<ExitCode, Failure> {
    let rows = Vec::from_iter(titles().map(|(name, title)| vec![name.to_owned(), title.to_owned()]));
    output.print(&format_columns(&rows), titles().map(|(name, title)| json!({"name": name, "title": title})))
}

fn print_page(
    name: &str,
    output: OutputFlags,
    if_missing: fn(String) -> Failure,
) -> Result<ExitCode, Failure> {
    let markdown = find_page(name).ok_or_else(|| {
        let names = Vec::from_iter(titles().map(|(name, _)| name));
        if_missing(format!("there is no page {}; the pages are {}", escape_line(name), names.join(", ")))
    })?;
    let page = text::render_text(markdown, text_width());
    let text = format!(
        "{page}\nPrint the page [NAME] with `flotilla lab learn NAME`, or the index without a name.\n"
    );
    output.print(&text, [json!({"name": name, "markdown": markdown})])
}

/// The name and title of each page but the index.
fn titles() -> impl Iterator<Item = (&'static str, &'static str)> {
    let pages = PAGES.iter().filter(|(name, _)| *name != INDEX);
    pages
        .map(|(name, markdown)| (*name, markdown.lines().next().unwrap_or_default().trim_start_matches("# ")))
}

fn find_page(name: &str) -> Option<&'static str> {
    let name = if name.is_empty() { INDEX } else { name.trim_end_matches(".md") };
    PAGES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, markdown)| *markdown)
}

fn render_page(name: &str) -> Result<Markup, PageNotFound> {
    let markdown = find_page(name).ok_or_else(|| PageNotFound::new(format!("page {name} does not exist")))?;
    Ok(html! {
        link rel="stylesheet" href="/v1/lab/assets/learn.css";
        @if !name.is_empty() { (breadcrumbs(&[("Learn", "/lab/learn")], name)) }
        article.learn { (PreEscaped(html::render_html(markdown))) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::find_demonstration;

    #[test]
    fn links_lead_to_pages_and_demonstrations_that_exist() {
        assert!(find_page("").is_some(), "the index is embedded");
        for (name, _) in PAGES.iter() {
            let page = render_page(name).unwrap().into_string();
            let targets = |prefix| {
                page.split(prefix).skip(1).filter_map(|rest: &str| rest.split(['"', '#', '?']).next())
            };
            for target in targets("href=\"/lab/learn/") {
                assert!(find_page(target).is_some(), "{name} links to {target}");
            }
            for target in targets("href=\"/lab/").filter(|target| !target.starts_with("learn")) {
                assert!(find_demonstration(target).is_some(), "{name} links to {target}");
            }
            assert!(!page.contains(" style="), "the console's policy would block a style in {name}");
        }
    }
}
