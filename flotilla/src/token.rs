//! `flotilla token …` and `flotilla audit`: who may ask the cluster, and what admins did.

use crate::admin::{self, AdminArgs, AdminCommand, Asking, EXIT_CODES};
use crate::ownership::note_required_owner;
use crate::whole_file::{SECRET, WholeFile};
use access::{Grant, Keys, NODE_PREFIX, TokenRole, is_token_name};
use clap::Subcommand;
use kvserver::fresh_token;
use kvserver::service::{AuditJson, DeedJson, MadeTokenJson, TokenJson, TokensJson};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::{millis, parse_time};
use service_cli::terminal::{self, say};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where a new token goes.
#[derive(Debug, clap::Args)]
pub(crate) struct Goal {
    /// Write it to this file, for its owner alone, instead of printing it; this may be the file that the command's own token is in
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

/// The subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a token, and print it this once
    Create {
        /// Its name: lowercase letters, digits and dashes
        #[arg(value_parser = parse_name)]
        name: String,
        /// What it allows: read, write, admin, or backup (take backups, change nothing)
        #[arg(long, value_name = "ROLE")]
        role: TokenRole,
        /// For these keys alone: a space, a space and how its keys begin, as in default/users/, or *; may be repeated
        #[arg(long, value_name = "KEYS")]
        keys: Vec<Keys>,
        /// For this service alone, beside the keys; cluster is what the cluster tells of itself; may be repeated
        #[arg(long, value_name = "NAME")]
        service: Vec<String>,
        /// How long it is good: 12h, 90d; for ever unless told otherwise
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        lasts: Option<Duration>,
        #[command(flatten)]
        goal: Goal,
    },
    /// Show the tokens, without their secrets
    List,
    /// Have a token refused by all nodes
    Revoke {
        /// Its name; that of a node only once the node is removed
        #[arg(value_parser = parse_any_name)]
        name: String,
        /// Even where it is the last admin's, without which nobody can make tokens
        #[arg(long)]
        yes: bool,
    },
    /// Give a token a new secret, and print it this once
    Rotate {
        /// Its name
        #[arg(value_parser = parse_name)]
        name: String,
        /// How long the old secret is good beside the new one: 10m, 1h
        #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "0")]
        keep: Duration,
        /// How long the new one is good, 0 for ever; as long as the old one was made for, counted anew, unless told otherwise
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        lasts: Option<Duration>,
        #[command(flatten)]
        goal: Goal,
    },
    /// Print a first token, for the file that access.first_token_file names; no node is asked
    First {
        /// Its name
        #[arg(value_parser = parse_name, default_value = "first")]
        name: String,
        #[command(flatten)]
        goal: Goal,
    },
}

/// Show what admins did: when, who, what, and the status that it was answered.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct AuditArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// How many, the latest ones
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: u64,
}

fn parse_name(name: &str) -> Result<String, String> {
    match is_token_name(name) && !name.starts_with(NODE_PREFIX) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "expected 1 to 40 lowercase letters, digits and dashes, and not {NODE_PREFIX} first: {name}"
        )),
    }
}

fn parse_any_name(name: &str) -> Result<String, String> {
    match is_token_name(name) {
        true => Ok(name.to_owned()),
        false => Err(format!("expected 1 to 40 lowercase letters, digits and dashes: {name}")),
    }
}

/// Carries the command out.
pub(crate) async fn run(asked: AdminCommand<Command>) -> Result<(), Failure> {
    let AdminCommand { admin, command } = asked;
    match command {
        Command::Create { name, role, keys, service: services, lasts, goal } => {
            let new = json!({"name": name, "role": role, "keys": keys, "services": services, "lasts_ms": lasts.map(millis)});
            make(&admin, Asking::post("/v1/tokens", new), goal).await
        }
        Command::List => {
            admin::ask(&admin, Asking::get("/v1/tokens"), |told: &TokensJson| table(&told.tokens)).await
        }
        Command::Revoke { name, yes } => {
            let asking = Asking::delete(format!("/v1/tokens/{name}"));
            // Nodes of an earlier build do not know the word.
            let asking = if yes { asking.with("last-admin", true) } else { asking };
            admin::ask_for_nothing(&admin, asking, &format!("{name} is refused from now on")).await
        }
        Command::Rotate { name, keep, lasts, goal } => {
            let asking = Asking::post(format!("/v1/tokens/{name}/rotate"), None).with("keep", millis(keep));
            let asking = match lasts {
                Some(lasts) => asking.with("lasts", millis(lasts)),
                None => asking,
            };
            make(&admin, asking, goal).await
        }
        Command::First { name, goal } => {
            let token = format!("{}\n", fresh_token(&name).reveal());
            match goal.to {
                None => say(&token),
                Some(file) => {
                    let written = WholeFile::beside(&file, SECRET).and_then(|place| place.put(&token));
                    written.map_err(|error| unwritten(&file, &error))?;
                    say(&format!("{name} is in {}\n", file.display()))?;
                    note_required_owner("this file", &file)
                }
            }
        }
    }
}

/// Has the cluster make a secret, and puts it where it is to go. Its file is begun before, so that what cannot be written is not made.
async fn make(admin: &AdminArgs, asking: Asking, goal: Goal) -> Result<(), Failure> {
    let Some(file) = goal.to else {
        return admin::ask(admin, asking, |made: &MadeTokenJson| format!("{}\n", made.token)).await;
    };
    let place = WholeFile::beside(&file, SECRET).map_err(|error| unwritten(&file, &error))?;
    let MadeTokenJson { token, about } = admin::fetch(admin, asking).await?;
    let token = format!("{token}\n");
    if let Err(error) = place.put(&token) {
        // The cluster tells it this once.
        say(&token)?;
        return Err(Failure::Failed(format!("{}, and so was printed", unwritten(&file, &error))));
    }
    let said = format!("{} is in {}\n", about.name, file.display());
    admin::show(admin, &json!(about).to_string(), || Ok(said))
}

fn unwritten(file: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("the token cannot be written to {}: {error}", file.display()))
}

/// Carries `flotilla audit` out.
pub(crate) async fn audit(args: AuditArgs) -> Result<(), Failure> {
    let asking = Asking::get("/v1/audit").with("limit", args.limit);
    admin::ask(&args.admin, asking, |told: &AuditJson| deeds(&told.deeds)).await
}

fn table(tokens: &[TokenJson]) -> String {
    let rows = tokens.iter().map(|token| {
        let is_limited = !(token.keys.is_empty() && token.services.is_empty());
        let named = |names: &[String]| match names {
            [] if is_limited => "none".to_owned(),
            [] => "all".to_owned(),
            names => names.join(" "),
        };
        let until = token.until_ms.iter().map(|until| until.map_or("for ever".to_owned(), time));
        let until: Vec<String> = until.collect();
        let (role, keys, services) = match role_of(token) {
            TokenRole::Backup => (TokenRole::Backup, "none".to_owned(), "cluster".to_owned()),
            role => (role, named(&token.keys), named(&token.services)),
        };
        vec![token.name.clone(), role.to_string(), keys, services, until.join(", ")]
    });
    terminal::table(&["TOKEN", "ROLE", "KEYS", "SERVICES", "GOOD UNTIL"], rows)
}

/// The role that a listed token was created with.
fn role_of(token: &TokenJson) -> TokenRole {
    let keys = token.keys.iter().filter_map(|keys| keys.parse().ok()).collect();
    Grant { role: token.role, keys, services: token.services.clone() }.token_role()
}

fn deeds(deeds: &[DeedJson]) -> String {
    let row = |deed: &DeedJson| {
        vec![time(deed.at_ms), deed.who.clone(), deed.status.to_string(), deed.what.clone()]
    };
    terminal::table(&["WHEN", "WHO", "STATUS", "WHAT"], deeds.iter().map(row))
}

fn time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "never".to_owned(), |time| time.to_string())
}
