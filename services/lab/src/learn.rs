//! `flotilla lab learn`: the pages of `docs/learn`, which the binary embeds.

mod text;

use crate::output_flags::OutputFlags;
use crate::terminal::line::text_width;
use lab_library::{INDEX, find_page, titles};
use serde_json::json;
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_cli::terminal::format_columns;
use std::process::ExitCode;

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
