//! Runs the query of a rule, over samples or over log lines.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Failure, Host, MemoryClass, PermissionTarget, Right};
use service_lines::LineStore;
use service_logql::MetricQuery;
use service_metrics_definitions::{BlockingWorkPermit, DefinitionError};
use service_promql::{QUERY_TIMEOUT, Query, QueryError, QueryResult};
use service_series::{Labels, MemoryMeter, SeriesReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// One permit for each rule whose query may be compiled and run at once. Drafts take at most one.
pub(crate) static RULE_SLOTS: Semaphore = Semaphore::const_new(4);

/// What a rule's query is written in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum QueryLanguage {
    /// PromQL, over metrics
    #[default]
    Promql,
    /// A metric query of LogQL, over logs
    Logql,
}

/// A query that is to run at one time.
pub(crate) struct RuleQuery {
    pub(crate) language: QueryLanguage,
    pub(crate) text: String,
    /// How far a plain selector is to look back, instead of five minutes.
    pub(crate) lookback_ms: Option<u64>,
    pub(crate) unix_ms: u64,
}

pub(crate) struct RuleQueryResult {
    /// A scalar is a series without labels.
    pub(crate) series: Vec<(Labels, f64)>,
    /// Whether [`RuleQuery::lookback_ms`] was applied.
    pub(crate) has_lookback: bool,
    /// Whether the result may be incomplete, because the cluster has had no room for samples or lines.
    pub(crate) lacks_data: bool,
    /// Covers the query's peak, and so its result.
    _meter: MemoryMeter,
}

enum CompiledQuery {
    Metrics(Query),
    Logs(MetricQuery),
}

impl QueryLanguage {
    /// Whether it is PromQL.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// For people; empty for the default.
    pub fn describe(self) -> String {
        if self.is_default() { String::new() } else { "LogQL".to_owned() }
    }

    /// Why `text` cannot be a rule's query. Blocks while it compiles regular expressions.
    pub fn check(self, text: &str) -> Result<(), DefinitionError> {
        match self.compile(text).map_err(|error| error.to_string())? {
            CompiledQuery::Metrics(query) if !query.gives_instant_values() => {
                Err("must give an instant vector or a scalar".into())
            }
            _ => Ok(()),
        }
    }

    /// A rule over logs shows parts of them, so its author must be allowed to read them.
    pub fn authorize(self, caller: &Caller) -> Result<(), proto::Error> {
        match self {
            Self::Promql => Ok(()),
            Self::Logql => caller.may(Right::Read, PermissionTarget::Service("logs")),
        }
    }

    fn compile(self, text: &str) -> Result<CompiledQuery, QueryError> {
        match self {
            Self::Promql => Ok(CompiledQuery::Metrics(Query::parse(text)?.in_alert_slots())),
            Self::Logql => Ok(CompiledQuery::Logs(MetricQuery::parse(text)?.in_alert_slots())),
        }
    }
}

impl RuleQuery {
    /// Compiles the query each time, since the regular expressions of thousands of rules would hold memory that no budget covers.
    pub(crate) async fn run(self, host: &Host, reader: &SeriesReader) -> Result<RuleQueryResult, Failure> {
        let acquiring = timeout(QUERY_TIMEOUT, BlockingWorkPermit::acquire(&RULE_SLOTS));
        let slot = acquiring.await.map_err(|_| "the queries of other rules take too long")?;
        let incomplete_until_ms = match self.language {
            QueryLanguage::Promql => reader.incomplete_until_ms(),
            QueryLanguage::Logql => LineStore::of(host).incomplete_until_ms().await?,
        };
        let lacks_data = self.unix_ms < incomplete_until_ms;
        let time_ms = self.unix_ms.cast_signed();
        let (query, has_lookback) = &slot.run_blocking(move || self.compile()).await??;
        let run = |meter: MemoryMeter| async move {
            let result = match query {
                CompiledQuery::Metrics(query) => {
                    query.instant(&reader.clone().with_meter(&meter), time_ms).await
                }
                CompiledQuery::Logs(query) => {
                    query.instant(&LineStore::of(host).with_refused_lines(), &meter, time_ms).await
                }
            };
            result.map(|result| (result, meter))
        };
        let (result, meter) = MemoryMeter::run(&rule_account(host), run).await?;
        let series = match result {
            QueryResult::Vector(series) => series,
            QueryResult::Scalar(value) => vec![(Labels::default(), value)],
            _ => return Err("the query gives neither an instant vector nor a scalar".into()),
        };
        Ok(RuleQueryResult { series, has_lookback: *has_lookback, lacks_data, _meter: meter })
    }

    fn compile(&self) -> Result<(CompiledQuery, bool), QueryError> {
        let query = self.language.compile(&self.text)?;
        let is_selector = matches!(&query, CompiledQuery::Metrics(query) if query.as_selector().is_some());
        let with_lookback =
            |ms| self.language.compile(&format!("last_over_time({}\n[{ms}ms])", self.text)).ok();
        Ok(self
            .lookback_ms
            .filter(|_| is_selector)
            .and_then(with_lookback)
            .map_or((query, false), |query| (query, true)))
    }
}

/// Rules count as writers: dashboards can neither take the writers' share of the memory nor stand in their queue.
pub(crate) fn rule_account(host: &Host) -> service_host::MemoryAccount {
    host.memory().account("metrics alerts", MemoryClass::Write)
}
