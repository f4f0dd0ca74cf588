//! Maps OpenTelemetry's standard variables to `[traces]`. They override the file, and flotilla's own variables override
//! them. They are often set for other programs, so an unusable value only causes a warning.

use super::traces::TracesConfig;
use std::fmt::Display;
use toml::{Table, Value};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
const PROTOCOL: &str = "OTEL_EXPORTER_OTLP_PROTOCOL";
const TRACES_PROTOCOL: &str = "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL";
const SERVICE: &str = "OTEL_SERVICE_NAME";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";
const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
const DISABLED: &str = "OTEL_SDK_DISABLED";

/// The variables that are read.
pub(crate) const VARIABLES: [&str; 9] = [
    ENDPOINT,
    TRACES_ENDPOINT,
    PROTOCOL,
    TRACES_PROTOCOL,
    SERVICE,
    SAMPLER,
    SAMPLER_ARGUMENT,
    EXPORTER,
    DISABLED,
];

/// The valid `[traces]` settings in `environment`, and warnings about ignored values.
pub(super) fn read_trace_settings(environment: &[(String, String)]) -> (Table, Vec<String>) {
    let mut reading = OtelVariableReader { environment, warnings: Vec::new() };
    let endpoint = if reading.are_traces_off() { Some(String::new()) } else { reading.collector_url() };
    let settings = [
        ("endpoint", endpoint.map(Value::String)),
        ("service", reading.service_name().map(Value::String)),
        ("share", reading.sampling_ratio().map(Value::Float)),
    ];
    let configured = settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    (configured.collect(), reading.warnings)
}

/// Reads the variables and collects warnings.
struct OtelVariableReader<'e> {
    environment: &'e [(String, String)],
    warnings: Vec<String>,
}

impl<'e> OtelVariableReader<'e> {
    fn env_var(&self, name: &str) -> Option<&'e str> {
        self.environment.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn warn_ignored(&mut self, name: &str, why: impl Display) {
        self.warnings.push(format!("environment variable {name} is ignored: {why}"));
    }

    /// Whether any variable turns traces off.
    fn are_traces_off(&mut self) -> bool {
        let is_disabled = match self.env_var(DISABLED) {
            Some(value) if value.eq_ignore_ascii_case("true") => true,
            Some(value) if !value.eq_ignore_ascii_case("false") => {
                self.warn_ignored(DISABLED, format!("it is true or false, not {value}"));
                false
            }
            _ => false,
        };
        let exports_none = match self.env_var(EXPORTER) {
            Some("none") => true,
            Some(value) if value.split(',').all(|exporter| exporter.trim() != "otlp") => {
                self.warn_ignored(EXPORTER, format!("{value} is not known here"));
                false
            }
            _ => false,
        };
        is_disabled || exports_none || self.env_var(SAMPLER) == Some("always_off")
    }

    /// The collector's URL from the first usable variable.
    fn collector_url(&mut self) -> Option<String> {
        let protocol =
            [TRACES_PROTOCOL, PROTOCOL].into_iter().find_map(|name| Some((name, self.env_var(name)?)));
        let endpoints = [
            (TRACES_ENDPOINT, self.env_var(TRACES_ENDPOINT).map(signal_endpoint)),
            (ENDPOINT, self.env_var(ENDPOINT).map(append_traces_path)),
        ];
        for (name, endpoint) in endpoints {
            let Some(endpoint) = endpoint else { continue };
            let checked = match protocol {
                Some((by, "grpc")) => Err(format!("{by} is grpc, and traces are sent by HTTP")),
                _ => TracesConfig { endpoint: endpoint.clone(), ..TracesConfig::default() }.validate(),
            };
            match checked {
                Ok(()) => return Some(endpoint),
                Err(why) => self.warn_ignored(name, why),
            }
        }
        None
    }

    fn service_name(&mut self) -> Option<String> {
        let service = self.env_var(SERVICE)?.to_owned();
        match (TracesConfig { service: service.clone(), ..TracesConfig::default() }).validate() {
            Ok(()) => Some(service),
            Err(why) => {
                self.warn_ignored(SERVICE, why);
                None
            }
        }
    }

    /// The sampling ratio for requests without a trace context. With any sampler, the others follow their caller's decision.
    fn sampling_ratio(&mut self) -> Option<f64> {
        match self.env_var(SAMPLER)? {
            "always_on" | "parentbased_always_on" => Some(1.0),
            "parentbased_always_off" => Some(0.0),
            "traceidratio" | "parentbased_traceidratio" => Some(self.read_sampling_ratio().unwrap_or(1.0)),
            "always_off" => None,
            other => {
                self.warn_ignored(SAMPLER, format!("{other} is not known here"));
                None
            }
        }
    }

    fn read_sampling_ratio(&mut self) -> Option<f64> {
        let value = self.env_var(SAMPLER_ARGUMENT)?;
        let ratio = value.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        if ratio.is_none() {
            self.warn_ignored(SAMPLER_ARGUMENT, format!("it is a number from 0 to 1, not {value}"));
        }
        ratio
    }
}

/// A signal-specific endpoint is used as is; without a path it means the root.
fn signal_endpoint(endpoint: &str) -> String {
    let path = endpoint.split_once("://").and_then(|(_, rest)| rest.find('/'));
    if path.is_some() { endpoint.to_owned() } else { format!("{endpoint}/") }
}

/// Appends the traces path to the generic endpoint.
fn append_traces_path(endpoint: &str) -> String {
    format!("{}/v1/traces", endpoint.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> (String, usize) {
        let environment: Vec<_> =
            variables.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let (traces, warnings) = read_trace_settings(&environment);
        (traces.to_string().replace('\n', " ").trim().to_owned(), warnings.len())
    }

    /// Endpoints are read as the specification of OTLP's exporters says.
    #[test]
    fn endpoints_are_read() {
        for (name, value, endpoint) in [
            (ENDPOINT, "http://c:4318", "http://c:4318/v1/traces"),
            (ENDPOINT, "https://c/otlp/", "https://c/otlp/v1/traces"),
            (TRACES_ENDPOINT, "http://c:4318/v1/traces", "http://c:4318/v1/traces"),
            (TRACES_ENDPOINT, "http://c:4318", "http://c:4318/"),
        ] {
            assert_eq!(read(&[(name, value)]), (format!("endpoint = \"{endpoint}\""), 0));
        }
        let both = [(ENDPOINT, "http://all"), (TRACES_ENDPOINT, "http://traces/t")];
        assert_eq!(read(&both).0, "endpoint = \"http://traces/t\"");
    }

    /// Values for gRPC exporters and invalid values are each ignored with a warning.
    #[test]
    fn what_is_for_others_is_ignored() {
        let long = "s".repeat(256);
        for variables in [
            &[(ENDPOINT, "collector:4317")][..],
            &[(TRACES_ENDPOINT, "collector")],
            &[(ENDPOINT, "http://c:4317"), (PROTOCOL, "grpc")],
            &[(TRACES_ENDPOINT, "http://c:4317"), (PROTOCOL, "http/protobuf"), (TRACES_PROTOCOL, "grpc")],
            &[(SERVICE, &long)],
            &[(EXPORTER, "zipkin")],
            &[(DISABLED, "maybe")],
        ] {
            assert_eq!(read(variables), (String::new(), 1), "{variables:?}");
        }
        let (good, wrong) = ((ENDPOINT, "http://c"), (TRACES_ENDPOINT, "c:4317"));
        assert_eq!(read(&[good, wrong]), ("endpoint = \"http://c/v1/traces\"".to_owned(), 1));
        let by_http =
            [good, (PROTOCOL, "grpc"), (TRACES_PROTOCOL, "http/protobuf"), (EXPORTER, "console, otlp")];
        assert_eq!(read(&by_http), ("endpoint = \"http://c/v1/traces\"".to_owned(), 0));
        assert_eq!(read(&[(PROTOCOL, "grpc")]), (String::new(), 0));
    }

    /// Each of three variables turns traces off, even with a collector set.
    #[test]
    fn traces_are_turned_off() {
        for off in [(DISABLED, "True"), (EXPORTER, "none"), (SAMPLER, "always_off")] {
            assert_eq!(read(&[(ENDPOINT, "http://c"), off]), ("endpoint = \"\"".to_owned(), 0), "{off:?}");
        }
        assert_eq!(read(&[(DISABLED, "false"), (EXPORTER, "otlp")]), (String::new(), 0));
    }

    /// Samplers map to a ratio; an unknown sampler or invalid argument causes a warning.
    #[test]
    fn samplers_are_read() {
        for (sampler, argument, read_as) in [
            ("always_on", "", ("share = 1.0", 0)),
            ("parentbased_always_off", "", ("share = 0.0", 0)),
            ("parentbased_traceidratio", "0.25", ("share = 0.25", 0)),
            ("traceidratio", "many", ("share = 1.0", 1)),
            ("traceidratio", "25", ("share = 1.0", 1)),
            ("jaeger_remote", "", ("", 1)),
        ] {
            let (text, warnings) = read(&[(SAMPLER, sampler), (SAMPLER_ARGUMENT, argument)]);
            assert_eq!((text.as_str(), warnings), read_as, "{sampler}");
        }
        assert_eq!(read(&[(SERVICE, "kv"), ("OTEL_LOG_LEVEL", "debug")]), ("service = \"kv\"".to_owned(), 0));
    }
}
