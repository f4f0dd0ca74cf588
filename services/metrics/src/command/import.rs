//! `flotilla metrics import`: reads the files, checks every change at the cluster, and then makes them one by one.

use crate::alerts::{ConfigWriteEffect, ConfigWriteReport, RuleFileList};
use crate::import::{
    ClusterContents, ImportChange, ImportContents, ImportPlan, ReadOptions, ReceiverOptions,
};
use axum::http::Method;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::Client;
use common::btree::CollectBTree;
use serde_json::{Value, json};
use service_cli::escape::escape_line;
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_note;
use service_cli::{Failure, RouteCall, unreadable_answer};
use service_metrics_alerts::{QueryLanguage, RuleDuration};
use std::path::PathBuf;

/// What holds after a run that ended early.
pub(super) const UNFINISHED: &str =
    "each rule file and target is either old or new, and the same command completes the import";

const NOTHING_CHANGED: &str = "nothing was changed";

#[derive(Args)]
pub(super) struct ImportArgs {
    /// A prometheus.yml, rule files of Prometheus or Loki, files with PrometheusRule documents, or folders with rule files
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Check everything and print the changes, but make none
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Import the valid rules and jobs although others are invalid; the cluster loses such a rule, and keeps such a job as it was
    #[arg(long, conflicts_with = "strict")]
    skip_invalid: bool,
    /// Change nothing unless everything in the files can be applied
    #[arg(long)]
    strict: bool,
    /// Name files relative to this folder, not by their absolute paths, so that another checkout replaces the same rules
    #[arg(long, value_name = "FOLDER")]
    root: Option<PathBuf>,
    /// Put this before the names below --root, to keep apart repositories with the same layout
    #[arg(long, value_name = "NAME", requires = "root", value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Delete although a file no longer has any rules, or a path has nothing of its last import
    #[arg(long)]
    force: bool,
    /// The language of the rule files that no prometheus.yml lists [default: the one in which their queries are valid]
    #[arg(long, value_enum)]
    language: Option<QueryLanguage>,
    /// Send all alerts of the cluster to this Alertmanager, instead of those of `alerting`; may be repeated
    #[arg(long = "alertmanager", value_name = "URL")]
    alertmanagers: Vec<String>,
    /// The console's address, for the links in alerts
    #[arg(long, value_name = "URL")]
    external_url: Option<String>,
    /// Post the notifications of these files to this URL. Later imports keep it; '' removes it
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Append the notifications of these files to this topic. Later imports keep it; '' removes it
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Notify the webhook and the topic of firing alerts again at this interval. Later imports keep it; 0 removes it
    #[arg(long, value_name = "TIME")]
    repeat: Option<RuleDuration>,
}

pub(super) async fn run(client: &Client, args: ImportArgs, output: OutputFormat) -> Result<(), Failure> {
    let contents = read_files(&args).await?;
    let ImportArgs { dry_run, force, alertmanagers, external_url, webhook, topic, repeat, .. } = args;
    let receivers = ReceiverOptions { alertmanagers, external_url, webhook, topic, repeat };
    let ImportPlan { changes, warnings, suspicious_deletions } =
        ImportPlan::new(contents, &read_cluster(client).await?, &receivers);
    if !force && !suspicious_deletions.is_empty() {
        suspicious_deletions.iter().for_each(|sentence| print_note(&format!("error: {sentence}")));
        let why = "the deletions look like an accident, and --force would make them";
        return Err(Failure::Failed(format!("{why}; {NOTHING_CHANGED}")));
    }
    let (rules, total) = (changes.iter().map(|change| change.rules).sum::<usize>(), count_reported(&changes));
    let changes = check_changes(client, changes).await?;
    warnings.iter().for_each(|warning| print_note(&format!("warning: {warning}")));
    let count = count_reported(&changes);
    if dry_run {
        changes.iter().try_for_each(|change| report(change, true, output))?;
    } else {
        apply(client, &changes, output).await?;
    }
    let verb = if dry_run { "to make" } else { "made" };
    print_note(&format!("rules: {rules}, changes {verb}: {count}, unchanged: {}", total - count));
    Ok(())
}

/// Prints what cannot be applied.
async fn read_files(args: &ImportArgs) -> Result<ImportContents, Failure> {
    let (paths, options) = (
        args.paths.clone(),
        ReadOptions { root: args.root.clone(), prefix: args.prefix.clone(), language: args.language },
    );
    let contents = service_segments::run_blocking(move || ImportContents::read(&paths, &options))
        .await
        .map_err(Failure::from_error)?;
    let ImportContents { unapplied, invalid, errors, passed_over, .. } = &contents;
    let invalid_level = if args.skip_invalid { "warning: skipped" } else { "error" };
    for (level, sentences) in [("warning", unapplied), (invalid_level, invalid), ("error", errors)] {
        sentences.iter().for_each(|sentence| print_note(&format!("{level}: {sentence}")));
    }
    if *passed_over > 0 {
        print_note(&format!("files without rules that were passed over: {passed_over}"));
    }
    let why = match () {
        () if !errors.is_empty() => "some files cannot be read",
        () if !invalid.is_empty() && !args.skip_invalid => {
            "some rules or jobs are invalid, and --skip-invalid would import the others"
        }
        () if !unapplied.is_empty() && args.strict => "--strict refuses what cannot be applied",
        () => return Ok(contents),
    };
    Err(Failure::Failed(format!("{why}; {NOTHING_CHANGED}")))
}

async fn read_cluster(client: &Client) -> Result<ClusterContents, Failure> {
    let (RuleFileList { files }, targets, alerting, manifests) = tokio::try_join!(
        RouteCall::get("/v1/metrics/rule-files").fetch(client),
        RouteCall::get("/v1/metrics/targets").fetch::<Value>(client),
        RouteCall::get("/v1/metrics/alerting").fetch(client),
        RouteCall::get("/v1/metrics/imports").fetch(client),
    )?;
    let targets =
        targets["targets"].as_array().into_iter().flatten().filter_map(|target| target["name"].as_str());
    Ok(ClusterContents {
        rule_files: files,
        targets: targets.map(str::to_owned).collect_set(),
        alerting,
        manifests,
    })
}

/// Learns the effects from the routes' dry runs, and leaves out the changes that have none.
async fn check_changes(client: &Client, changes: Vec<ImportChange>) -> Result<Vec<ImportChange>, Failure> {
    let mut checked = Vec::new();
    for mut planned in changes {
        if planned.effect.is_none() {
            let answer = send(client, &planned, "?dry_run=true").await;
            let answer = answer
                .map_err(|why| Failure::from_error(format!("{}: {why}; {NOTHING_CHANGED}", planned.name)))?;
            planned.effect = match serde_json::from_value::<ConfigWriteReport>(answer)
                .map_err(unreadable_answer)?
                .effect
            {
                ConfigWriteEffect::Created => Some("created"),
                ConfigWriteEffect::Changed => Some("changed"),
                ConfigWriteEffect::Unchanged => continue,
            };
        }
        checked.push(planned);
    }
    Ok(checked)
}

async fn apply(client: &Client, changes: &[ImportChange], output: OutputFormat) -> Result<(), Failure> {
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    for (index, planned) in changes.iter().enumerate() {
        let stopped = |why: &str| {
            let (made, all) = (count_reported(&changes[..index]), count_reported(changes));
            escape_line(format!(
                "stopped at {} after {made} of {all} changes: {why}; {UNFINISHED}",
                planned.name
            ))
        };
        let result = tokio::select! {
            biased;
            signal = signals.recv() => return Err(Failure::Interrupted(signal, stopped("interrupted"))),
            result = send(client, planned, "") => result,
        };
        match result {
            Err(Failure::Missing(_)) if planned.body.is_none() => {}
            Err(Failure::Unknown(why)) => return Err(Failure::Unknown(stopped(&why))),
            Err(why) => return Err(Failure::Failed(stopped(&why.to_string()))),
            // A closed pipe must not end the import halfway in silence.
            Ok(_) => {
                report(planned, false, output).map_err(|why| Failure::Failed(stopped(&why.to_string())))?
            }
        }
    }
    Ok(())
}

async fn send(client: &Client, planned: &ImportChange, query: &str) -> Result<Value, Failure> {
    let (method, body) =
        planned.body.as_ref().map_or((Method::DELETE, String::new()), |body| (Method::PUT, body.to_string()));
    let if_unknown = if query.is_empty() { "this change may have been made" } else { "it was only a check" };
    let call = RouteCall::new(method, format!("/v1/metrics{}{query}", planned.path)).with_body(body);
    call.if_unknown(if_unknown).send(client).await
}

fn report(
    ImportChange { kind, name, effect, .. }: &ImportChange,
    is_dry_run: bool,
    output: OutputFormat,
) -> Result<(), Failure> {
    if kind.is_empty() {
        return Ok(());
    }
    let text = escape_line(format!(
        "{kind} {name}: {}{}",
        if is_dry_run { "would be " } else { "" },
        effect.unwrap_or_default()
    ));
    Ok(output.write_text_or_json(
        text,
        json!({"kind": kind, "name": name, "effect": effect, "dry_run": is_dry_run}),
    )?)
}

fn count_reported(changes: &[ImportChange]) -> usize {
    changes.iter().filter(|change| !change.kind.is_empty()).count()
}
