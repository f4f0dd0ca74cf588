//! The parameters of a request, from its URL and its form, in Prometheus' notations for times and durations.

use super::error::ApiError;
use serde_json::json;
use service_host::ParameterDoc;
use service_metrics_definitions::BlockingWorkPermit;
use service_promql::{Query, parse_duration_ms};
use std::time::Duration;

/// Each `match[]` is a search of its own.
const PARAMETERS_MAX: usize = 256;

/// The longest name or value that an error repeats.
const QUOTED_CHARS_MAX: usize = 100;

/// What Prometheus' own programs send for "no limit". No parser of RFC 3339 reads these years.
const EARLIEST_TIME: &str = "-292273086-05-16T16:47:06Z";
const LATEST_TIME: &str = "292277025-08-18T07:12:54.999999999Z";

#[derive(Clone, Copy)]
pub(super) struct Parameter {
    name: &'static str,
    description: &'static str,
}

const fn parameter(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, description }
}

pub(super) const QUERY: Parameter = parameter("query", "A PromQL expression.");
pub(super) const TIME: Parameter =
    parameter("time", "Unix seconds or RFC 3339; by default the cluster's time.");
pub(super) const START: Parameter = parameter("start", "The first time: Unix seconds or RFC 3339.");
pub(super) const END: Parameter = parameter("end", "The last time: Unix seconds or RFC 3339.");
pub(super) const STEP: Parameter = parameter("step", "Seconds, or a duration such as `1m`.");
pub(super) const TIMEOUT: Parameter =
    parameter("timeout", "Seconds or a duration; a request never runs over 30 s.");
pub(super) const LIMIT: Parameter = parameter("limit", "The most results; 0 means no limit.");
pub(super) const MATCH: Parameter = parameter("match[]", "A series selector; repeat it for a union.");
pub(super) const METRIC: Parameter = parameter("metric", "A metric's name.");
pub(super) const LIMIT_PER_METRIC: Parameter =
    parameter("limit_per_metric", "The most results for each metric.");

impl Parameter {
    pub(super) fn doc(&self) -> ParameterDoc {
        let doc = ParameterDoc::optional_query(self.name, self.description, || json!({"type": "string"}));
        if [QUERY.name, STEP.name].contains(&self.name) { doc.required() } else { doc }
    }

    pub(super) fn missing(self) -> ApiError {
        ApiError::invalid_parameter(self.name, "it is required")
    }

    pub(super) fn invalid(self, why: &str) -> ApiError {
        ApiError::invalid_parameter(self.name, why)
    }

    /// Parses off the runtime's threads, because regular expressions can take long to compile.
    pub(super) async fn parse_query(self, text: &str, slot: &BlockingWorkPermit) -> Result<Query, ApiError> {
        let text = text.to_owned();
        slot.run_blocking(move || Query::parse(&text))
            .await?
            .map_err(|error| self.invalid(&error.to_string()))
    }
}

/// The names and values of a request's parameters. As in Prometheus, an empty value is the same as none.
pub(super) struct Parameters(Vec<(&'static str, String)>);

impl Parameters {
    /// Fails for a parameter that is not `known`, or has two values where one is expected.
    pub(super) fn parse(url_query: &str, form: &[u8], known: &[Parameter]) -> Result<Self, ApiError> {
        let mut parameters = Self(Vec::new());
        for (name, value) in form_urlencoded::parse(url_query.as_bytes()).chain(form_urlencoded::parse(form))
        {
            let Some(&parameter) = known.iter().find(|parameter| parameter.name == name) else {
                let names: Vec<&str> = known.iter().map(|parameter| parameter.name).collect();
                let why = format!("it is unknown or not supported; this route takes {names:?}");
                return Err(ApiError::invalid_parameter(&shorten(&name), why));
            };
            if value.is_empty() || parameters.all(parameter).any(|earlier| earlier == value) {
                continue;
            }
            if parameter.name != MATCH.name && parameters.get(parameter).is_some() {
                return Err(parameter.invalid("it has two different values"));
            }
            if parameters.0.len() == PARAMETERS_MAX {
                return Err(parameter.invalid(&format!("a request has at most {PARAMETERS_MAX} parameters")));
            }
            parameters.0.push((parameter.name, value.into_owned()));
        }
        Ok(parameters)
    }

    pub(super) fn all(&self, parameter: Parameter) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(name, _)| *name == parameter.name).map(|(_, value)| value.as_str())
    }

    pub(super) async fn query(&self, slot: &BlockingWorkPermit) -> Result<Query, ApiError> {
        QUERY.parse_query(self.get(QUERY).ok_or_else(|| QUERY.missing())?, slot).await
    }

    pub(super) fn time_ms(&self, parameter: Parameter) -> Result<Option<i64>, ApiError> {
        self.convert(parameter, "Unix seconds or a time in RFC 3339", parse_time_ms)
    }

    pub(super) fn duration_ms(&self, parameter: Parameter) -> Result<Option<i64>, ApiError> {
        self.convert(parameter, "seconds or a duration such as 1m30s", parse_duration_ms)
    }

    /// `start` and `end`, which by default include all times.
    pub(super) fn optional_range_ms(&self) -> Result<(i64, i64), ApiError> {
        let (start_ms, end_ms) =
            (self.time_ms(START)?.unwrap_or(i64::MIN), self.time_ms(END)?.unwrap_or(i64::MAX));
        if end_ms < start_ms { Err(END.invalid("it is before the start")) } else { Ok((start_ms, end_ms)) }
    }

    /// The client's limit for waiting and running together; `Duration::MAX` if there is none.
    pub(super) fn timeout(&self) -> Result<Duration, ApiError> {
        let timeout = self.duration_ms(TIMEOUT)?.map(|ms| Duration::from_millis(ms.unsigned_abs()));
        Ok(timeout.unwrap_or(Duration::MAX))
    }

    /// `usize::MAX` if there is none.
    pub(super) fn limit(&self) -> Result<usize, ApiError> {
        let limit = self.convert(LIMIT, "a number that is not negative", |text| text.parse().ok())?;
        Ok(limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX))
    }

    fn get(&self, parameter: Parameter) -> Option<&str> {
        self.all(parameter).next()
    }

    fn convert<T>(
        &self,
        parameter: Parameter,
        expected: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let invalid = |text| parameter.invalid(&format!("expected {expected}, got {:?}", shorten(text)));
        self.get(parameter).map(|text| parse(text).ok_or_else(|| invalid(text))).transpose()
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

fn parse_time_ms(text: &str) -> Option<i64> {
    match (text, text.parse::<f64>()) {
        (_, Ok(seconds)) => seconds.is_finite().then_some((seconds * 1000.0).round() as i64),
        (EARLIEST_TIME, _) => Some(i64::MIN),
        (LATEST_TIME, _) => Some(i64::MAX),
        _ => text.parse::<jiff::Timestamp>().ok().map(|time| time.as_millisecond()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url_query: &str, form: &str) -> Result<Parameters, String> {
        let known = [MATCH, START, END, LIMIT, TIMEOUT];
        Parameters::parse(url_query, form.as_bytes(), &known).map_err(|error| error.message)
    }

    /// The URL and the form both count, and only `match[]` may have several values.
    #[test]
    fn no_parameter_is_ignored() {
        let parameters = parse("match%5B%5D=a&limit=&start=1", "match[]=b+c&start=1&timeout=2m").unwrap();
        assert_eq!(Vec::from_iter(parameters.all(MATCH)), ["a", "b c"]);
        assert_eq!(parameters.optional_range_ms().unwrap(), (1000, i64::MAX));
        assert_eq!(
            (parameters.limit().unwrap(), parameters.timeout().unwrap()),
            (usize::MAX, Duration::from_secs(120))
        );
        assert!(parse("start=1", "start=2").err().unwrap().contains("two different values"));
        assert!(parse("", "stats=all").err().unwrap().starts_with(r#"invalid parameter "stats""#));
        let many: String = (0..=PARAMETERS_MAX).map(|number| format!("match[]=a{number}&")).collect();
        assert!(parse(&many, "").err().unwrap().contains("at most"));
    }

    #[test]
    fn times_are_unix_seconds_or_rfc_3339() {
        for text in ["1435781451.781", "2015-07-01T20:10:51.781Z", "2015-07-01T22:10:51.781+02:00"] {
            assert_eq!(parse_time_ms(text), Some(1_435_781_451_781), "{text}");
        }
        assert_eq!([EARLIEST_TIME, LATEST_TIME].map(parse_time_ms), [Some(i64::MIN), Some(i64::MAX)]);
        assert_eq!(["NaN", "inf", "now", "2015-07-01"].map(parse_time_ms), [None; 4]);
    }
}
