//! `flotilla metrics silence`.

use crate::alerts::SilenceList;
use axum::http::Method;
use clap::{Args, Subcommand};
use client::Client;
use serde_json::json;
use service_cli::arguments::read_time_argument;
use service_cli::output::OutputFormat;
use service_cli::{Failure, RouteCall, unreadable_answer};
use service_host::html::{format_time, url_encode};
use service_metrics_alerts::{NamedSilence, RuleDuration, SilencePhase, SilenceRequest, format_matcher};
use service_recipes::to_json;

const IF_UNKNOWN: &str = "`flotilla metrics silence list` shows whether the change took effect";

#[derive(Subcommand)]
pub(super) enum SilenceCommand {
    /// List the active and pending silences
    #[command(
        visible_alias = "ls",
        after_long_help = "Example:
  flotilla metrics silence list --all"
    )]
    List {
        /// Also list those that have expired lately
        #[arg(long)]
        all: bool,
    },
    /// Print a silence as JSON
    #[command(after_long_help = "Example:
  flotilla metrics silence show upgrade")]
    Show {
        /// The silence's id
        id: String,
    },
    /// Hold back the notifications of the alerts that match, and print the silence's id
    #[command(after_long_help = "Examples:
  flotilla metrics silence create alertname=HostDown 'instance=~db-.*' --duration 2h --comment 'new disks'
  flotilla metrics silence create team=db --start 2030-01-31T22:00:00Z --end 2030-01-31T23:00:00Z --id upgrade")]
    Create(SilenceArgs),
    /// End a silence
    #[command(after_long_help = "Example:
  flotilla metrics silence delete upgrade")]
    Delete {
        /// The silence's id
        id: String,
    },
}

#[derive(Args)]
pub(super) struct SilenceArgs {
    /// NAME=VALUE, NAME!=VALUE, NAME=~REGEX, NAME!~REGEX, or a selector in braces; an alert must match all
    #[arg(required = true, value_name = "MATCHER", value_parser = parse_matchers)]
    matchers: Vec<String>,
    /// How long it lasts, from its start
    #[arg(long, value_name = "TIME", required_unless_present = "end", conflicts_with = "end")]
    duration: Option<RuleDuration>,
    /// When it begins, such as 22:00 or 2030-01-31T22:00:00Z; local time unless it names a zone [default: now]
    #[arg(long, value_name = "DATE")]
    start: Option<String>,
    /// When it ends
    #[arg(long, value_name = "DATE")]
    end: Option<String>,
    /// Who wants it [default: the token's name]
    #[arg(long, value_name = "NAME")]
    author: Option<String>,
    /// Why the alerts are silenced
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Give it this id, and replace a silence that has it
    #[arg(long, value_name = "ID")]
    id: Option<String>,
}

pub(super) async fn run(
    client: &Client,
    command: SilenceCommand,
    output: OutputFormat,
) -> Result<(), Failure> {
    match command {
        SilenceCommand::List { all } => list(client, all, output).await,
        SilenceCommand::Show { id } => show(client, &id, output).await,
        SilenceCommand::Create(args) => create(client, args, output).await,
        SilenceCommand::Delete { id } => {
            RouteCall::delete(silence_path(&id)).if_unknown(IF_UNKNOWN).send(client).await.map(drop)
        }
    }
}

async fn create(client: &Client, args: SilenceArgs, output: OutputFormat) -> Result<(), Failure> {
    let SilenceArgs { matchers, duration, start, end, author, comment, id } = args;
    let (matchers, comment) = (format!("{{{}}}", matchers.join(", ")), comment.unwrap_or_default());
    let start = start.as_deref().map(read_time_argument).transpose()?.map(|time| time.rfc3339);
    let end = end.as_deref().map(read_time_argument).transpose()?.map(|time| time.rfc3339);
    let request = to_json(&SilenceRequest { matchers, start, end, duration, author, comment });
    let (method, path) =
        id.map_or((Method::POST, "/v1/metrics/silences".to_owned()), |id| (Method::PUT, silence_path(&id)));
    let answer = RouteCall::new(method, path).with_body(request).if_unknown(IF_UNKNOWN).send(client).await?;
    let created: NamedSilence = serde_json::from_value(answer).map_err(unreadable_answer)?;
    Ok(output.write_text_or_json(&created.id, to_json(&created))?)
}

async fn show(client: &Client, id: &str, output: OutputFormat) -> Result<(), Failure> {
    let SilenceList { silences } = RouteCall::get("/v1/metrics/silences").fetch(client).await?;
    let found = silences.into_iter().find(|named| named.id == id);
    let silence = json!(found.ok_or_else(|| Failure::Missing(format!("no such silence: {id}")))?);
    Ok(output.write_text_or_json(format!("{silence:#}"), silence)?)
}

async fn list(client: &Client, all: bool, output: OutputFormat) -> Result<(), Failure> {
    let SilenceList { mut silences } = RouteCall::get("/v1/metrics/silences").fetch(client).await?;
    silences.retain(|named| all || named.state != SilencePhase::Expired);
    let header = ["ID", "STATE", "START (UTC)", "END (UTC)", "AUTHOR", "MATCHERS", "COMMENT"];
    output.print_table(&header, &silences, |NamedSilence { id, state, silence }| {
        let (start, end) = (format_time(silence.start_ms), format_time(silence.end_ms));
        [id.as_str(), state.name(), &start, &end, &silence.author, &silence.matchers, &silence.comment]
            .map(str::to_owned)
            .to_vec()
    })
}

fn silence_path(id: &str) -> String {
    format!("/v1/metrics/silences/{}", url_encode(id))
}

/// Gives the inside of a selector. A value in double quotes is taken as PromQL's string, and any other as it is.
fn parse_matchers(text: &str) -> Result<String, String> {
    if let Some(inside) = text.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
        return Ok(inside.to_owned());
    }
    let (name, rest) = text.split_at(text.find(['=', '!']).unwrap_or_default());
    let split = |operator| Some((operator, rest.strip_prefix(operator)?));
    match ["=~", "!~", "!=", "="].into_iter().find_map(split).filter(|_| !name.is_empty()) {
        Some((_, value)) if value.starts_with('"') => Ok(text.to_owned()),
        Some((operator, value)) => Ok(format_matcher(name.trim(), operator, value)),
        None => Err("expected NAME=VALUE, such as alertname=HostDown".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value stays one value, whatever it holds.
    #[test]
    fn matchers_become_selectors() {
        for (given, expected) in [
            (r"a=~\d+", r#"a=~"\\d+""#),
            (r#"a.b!=x",c="y"#, r#""a.b"!="x\",c=\"y""#),
            (r#"a="b""#, r#"a="b""#),
            (r#"{a="b", c="d"}"#, r#"a="b", c="d""#),
        ] {
            assert_eq!(parse_matchers(given).unwrap(), expected);
        }
        assert!(parse_matchers("HostDown").is_err() && parse_matchers("=a").is_err());
    }
}
