//! An application's environment variables, under the names that stock libraries read.

use crate::addresses::{EndpointKind, ServiceAddress};
use crate::application::Application;
use crate::settings::ApplicationCredentials;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeMap;

/// Values by name.
pub type ApplicationVariables = BTreeMap<&'static str, String>;

/// The only region in which S3 clients create a bucket without a location.
const REGION: &str = "us-east-1";

const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

/// The variables for the services in `addresses`. Where a library takes one address, it gets the first.
pub fn variables(
    application: &Application,
    credentials: &ApplicationCredentials,
    addresses: &[ServiceAddress],
) -> ApplicationVariables {
    let mut builder =
        ApplicationVariablesBuilder { application, credentials, addresses, variables: BTreeMap::new() };
    builder.add_api();
    builder.add_redis();
    builder.add_s3();
    builder.add_kafka();
    builder.add_telemetry();
    builder.variables
}

struct ApplicationVariablesBuilder<'a> {
    application: &'a Application,
    credentials: &'a ApplicationCredentials,
    addresses: &'a [ServiceAddress],
    variables: ApplicationVariables,
}

impl<'a> ApplicationVariablesBuilder<'a> {
    fn add_api(&mut self) {
        let Some(at) = self.first(EndpointKind::Http) else { return };
        self.set("FLOTILLA_NODES", self.list_like(at));
        self.set("FLOTILLA_TOKEN", self.credentials.token.clone());
        self.trust("FLOTILLA_CA_FILE", at);
        // Node.js has one variable for all libraries. `SSL_CERT_FILE` would replace the public authorities.
        if let Some(secure) = self.addresses.iter().find(|at| at.uses_tls) {
            self.trust("NODE_EXTRA_CA_CERTS", secure);
        }
    }

    fn add_redis(&mut self) {
        let Some((at, database)) = self.first(EndpointKind::Redis).zip(self.application.redis_database)
        else {
            return;
        };
        // Without this query, Celery's broker verifies nothing and its result backend refuses to start.
        let (scheme, query) = if at.uses_tls { ("rediss", "?ssl_cert_reqs=required") } else { ("redis", "") };
        // A node without tokens accepts any password, but only for this user.
        let mut url =
            format!("{scheme}://default:{}@{}/{database}{query}", self.credentials.token, at.address);
        if let Some(file) = self.ca_file(at) {
            url += &format!("&ssl_ca_certs={}", utf8_percent_encode(file, ESCAPED_IN_QUERY));
        }
        self.set("REDIS_URL", url);
    }

    fn add_s3(&mut self) {
        let Some(at) = self.first(EndpointKind::S3) else { return };
        self.set("AWS_ENDPOINT_URL", at.url());
        self.set("AWS_ACCESS_KEY_ID", self.application.access_key_id());
        self.set("AWS_SECRET_ACCESS_KEY", self.credentials.s3_secret_key.clone());
        // boto3 reads only the second, and the JavaScript SDK only the first.
        self.set("AWS_REGION", REGION);
        self.set("AWS_DEFAULT_REGION", REGION);
        self.set("S3_BUCKET", self.application.name.clone());
        self.set("S3_PUBLIC_URL", self.application.s3_public_url.clone().unwrap_or_else(|| at.url()));
        self.trust("AWS_CA_BUNDLE", at);
    }

    fn add_kafka(&mut self) {
        let Some(at) = self.first(EndpointKind::Kafka) else { return };
        self.set("KAFKA_BOOTSTRAP_SERVERS", self.list_like(at));
        self.set("KAFKA_SECURITY_PROTOCOL", if at.uses_tls { "SASL_SSL" } else { "SASL_PLAINTEXT" });
        // Unlike SCRAM, it also works while tokens are off.
        self.set("KAFKA_SASL_MECHANISM", "PLAIN");
        self.set("KAFKA_SASL_USERNAME", self.application.name.clone());
        self.set("KAFKA_SASL_PASSWORD", self.credentials.token.clone());
        self.set("KAFKA_TOPIC_PREFIX", self.application.prefix());
        self.trust("KAFKA_SSL_CA_LOCATION", at);
    }

    fn add_telemetry(&mut self) {
        let (logs, metrics) = (self.first(EndpointKind::Logs), self.first(EndpointKind::Metrics));
        let Some(at) = logs.or(metrics) else { return };
        self.set("OTEL_SERVICE_NAME", self.application.name.clone());
        self.set("OTEL_EXPORTER_OTLP_ENDPOINT", at.url());
        self.set("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
        self.set("OTEL_EXPORTER_OTLP_HEADERS", format!("Authorization=Bearer%20{}", self.credentials.token));
        self.set("OTEL_LOGS_EXPORTER", logs.map_or("none", |_| "otlp"));
        self.set("OTEL_METRICS_EXPORTER", metrics.map_or("none", |_| "otlp"));
        self.set("OTEL_TRACES_EXPORTER", "none");
        if let Some(metrics) = metrics.filter(|metrics| metrics.address != at.address) {
            self.set("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", metrics.url() + "/v1/metrics");
        }
        self.trust("OTEL_EXPORTER_OTLP_CERTIFICATE", at);
    }

    fn first(&self, kind: EndpointKind) -> Option<&'a ServiceAddress> {
        self.addresses.iter().find(|at| at.kind == kind)
    }

    /// The addresses with the kind and the TLS mode of `first`.
    fn list_like(&self, first: &ServiceAddress) -> String {
        let alike = self.addresses.iter().filter(|at| at.kind == first.kind && at.uses_tls == first.uses_tls);
        let mut list = Vec::from_iter(alike.map(|at| at.address.as_str()));
        list.dedup();
        list.join(",")
    }

    fn ca_file(&self, at: &ServiceAddress) -> Option<&'a str> {
        self.credentials.ca_file.as_deref().filter(|_| at.uses_tls)
    }

    fn trust(&mut self, name: &'static str, at: &ServiceAddress) {
        if let Some(file) = self.ca_file(at) {
            self.set(name, file);
        }
    }

    fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.variables.insert(name, value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EndpointKind::{Kafka, Logs, Metrics, Redis};

    fn variables_for(addresses: &[(EndpointKind, &str)], uses_tls: bool) -> ApplicationVariables {
        let application = Application { redis_database: Some(2), ..Application::new("shop") };
        let credentials = ApplicationCredentials {
            token: "t".into(),
            s3_secret_key: "s".into(),
            ca_file: Some("/a b&c.pem".into()),
        };
        let addresses = addresses.iter().map(|&(kind, address)| ServiceAddress {
            kind,
            node: 1,
            address: address.into(),
            uses_tls,
        });
        variables(&application, &credentials, &Vec::from_iter(addresses))
    }

    /// Only a connection with TLS names the CA, since Celery refuses it otherwise.
    #[test]
    fn variables_follow_the_tls_mode() {
        let addresses = [(Redis, "a:1"), (Kafka, "a:2"), (Redis, "b:1"), (Kafka, "b:2")];
        let (plain, secure) = (variables_for(&addresses, false), variables_for(&addresses, true));
        assert_eq!(plain["REDIS_URL"], "redis://default:t@a:1/2");
        assert_eq!(
            secure["REDIS_URL"],
            "rediss://default:t@a:1/2?ssl_cert_reqs=required&ssl_ca_certs=/a%20b%26c.pem"
        );
        assert_eq!(secure["KAFKA_BOOTSTRAP_SERVERS"], "a:2,b:2");
        assert_eq!(secure["KAFKA_SECURITY_PROTOCOL"], "SASL_SSL");
        assert!(!plain.contains_key("KAFKA_SSL_CA_LOCATION") && !secure.contains_key("AWS_ENDPOINT_URL"));
    }

    /// Each signal goes to a node that takes it, or nowhere.
    #[test]
    fn telemetry_follows_the_services() {
        assert_eq!(variables_for(&[(Metrics, "b:1")], false)["OTEL_LOGS_EXPORTER"], "none");
        let apart = variables_for(&[(Logs, "a:1"), (Metrics, "b:1")], false);
        assert_eq!(apart["OTEL_EXPORTER_OTLP_ENDPOINT"], "http://a:1");
        assert_eq!(apart["OTEL_EXPORTER_OTLP_METRICS_ENDPOINT"], "http://b:1/v1/metrics");
    }
}
