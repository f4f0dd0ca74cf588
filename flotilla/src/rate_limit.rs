//! `flotilla rate-limit …`: lists, sets and removes the rate limits of spaces and tokens.

use crate::admin::{self, AdminCommandArgs, AdminConnectionArgs, AdminRequest};
use clap::Subcommand;
use kvserver::service::{RateLimitsJson, SpacesJson, TokenListJson};
use proto::RateLimitSubject;
use serde_json::json;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::terminal::{format_table, print_note};
use service_cli::{Failure, NodesFlag};

/// The subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum RateLimitCommand {
    /// List the limits
    List,
    /// Limit the operations per second of a space or a token, in the whole cluster
    ///
    /// Each item of a batch counts. Requests above the limit get 429 with Retry-After. Tokens with the role admin or backup are never
    /// limited.
    Set {
        #[command(flatten)]
        subject: SubjectArgs,
        /// Operations per second
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        per_second: u32,
    },
    /// Remove a limit
    Unset {
        #[command(flatten)]
        subject: SubjectArgs,
    },
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct SubjectArgs {
    /// All callers of this space together
    #[arg(long, value_name = "NAME")]
    space: Option<String>,
    /// All holders of the token with this name together
    #[arg(long, value_name = "NAME")]
    token: Option<String>,
}

impl SubjectArgs {
    fn into_subject(self) -> RateLimitSubject {
        self.token
            .map_or_else(|| RateLimitSubject::space(self.space.unwrap_or_default()), RateLimitSubject::token)
    }
}

/// Runs the command.
pub(crate) async fn run(
    AdminCommandArgs { admin, command }: AdminCommandArgs<RateLimitCommand>,
) -> Result<(), Failure> {
    match command {
        RateLimitCommand::List => {
            admin::request_and_print(&admin, AdminRequest::new_get(RateLimitsJson::PATH), format_limits).await
        }
        RateLimitCommand::Set { subject, per_second } => {
            let subject = subject.into_subject();
            let done = format!("{subject} is limited to {per_second} operations per second");
            admin::request_map_change(&admin, change_request(&subject, Some(per_second)), &done).await?;
            if let Some(why) = why_ineffective(&admin.without_expect_flag(), &subject).await {
                print_note(&format!("note that {subject} {why}"));
            }
            Ok(())
        }
        RateLimitCommand::Unset { subject } => {
            let subject = subject.into_subject();
            admin::request_map_change(
                &admin,
                change_request(&subject, None),
                &format!("{subject} has no rate limit"),
            )
            .await
        }
    }
}

/// The cluster's limits; none if it runs an earlier release.
pub(crate) async fn fetch_limits(nodes: &NodesFlag) -> Result<RateLimitsJson, Failure> {
    let admin = AdminConnectionArgs::for_nodes(nodes.clone(), REQUEST_TIMEOUT);
    Ok(admin::get_if_served(&admin, AdminRequest::new_get(RateLimitsJson::PATH)).await?.unwrap_or_default())
}

pub(crate) fn change_request(subject: &RateLimitSubject, per_second: Option<u32>) -> AdminRequest {
    AdminRequest::put(
        RateLimitsJson::PATH,
        json!({ (subject.kind()): subject.name, "per_second": per_second }),
    )
}

fn format_limits(limits: &RateLimitsJson) -> String {
    let row = |(subject, rate): (RateLimitSubject, u32)| {
        vec![subject.kind().to_owned(), subject.name, rate.to_string()]
    };
    format_table(&["KIND", "NAME", "OPERATIONS/S"], limits.by_subject().into_iter().map(row))
}

/// `None` also if the cluster does not say.
async fn why_ineffective(admin: &AdminConnectionArgs, subject: &RateLimitSubject) -> Option<String> {
    let missing = "does not exist yet".to_owned();
    if !subject.is_token {
        let listed: SpacesJson =
            admin::get_from_any_node(admin, AdminRequest::new_get("/v1/spaces")).await.ok()?;
        return listed.spaces.iter().all(|space| space.name != subject.name).then_some(missing);
    }
    let listed: TokenListJson =
        admin::get_from_any_node(admin, AdminRequest::new_get("/v1/tokens")).await.ok()?;
    let Some(token) = listed.reach.get(&subject.name) else { return Some(missing) };
    matches!(&*token.role, "admin" | "backup")
        .then(|| format!("has the role {}, which no limit applies to", token.role))
}
