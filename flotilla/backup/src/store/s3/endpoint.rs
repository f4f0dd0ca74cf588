//! Where a bucket is and who asks, from AWS's standard variables. Nothing else is consulted, least of all a metadata service.

use client::any_node::format_error_chain;
use reqwest::{Certificate, Url, redirect};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use std::time::Duration;

const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// The first of each pair wins.
const REGION: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINT: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];

/// AWS's standard variables, which name a store and its keys.
pub const S3_VARIABLES: [&str; 8] =
    [ACCESS_KEY, SECRET_KEY, SESSION_TOKEN, CA_BUNDLE, REGION[0], REGION[1], ENDPOINT[0], ENDPOINT[1]];

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A bucket's address, and the credentials and connections for it.
#[derive(Clone)]
pub(crate) struct S3Endpoint {
    pub(super) bucket: Bucket,
    pub(super) credentials: Credentials,
    pub(super) http: reqwest::Client,
}

impl S3Endpoint {
    /// The endpoint of the bucket `name`. It sends nothing.
    pub(crate) fn from_variables<'a>(
        name: &str,
        variable: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, String> {
        let variable = |name| variable(name).map(str::trim).filter(|value| !value.is_empty());
        let credentials = match (variable(ACCESS_KEY), variable(SECRET_KEY), variable(SESSION_TOKEN)) {
            (Some(key), Some(secret), Some(token)) => Credentials::new_with_token(key, secret, token),
            (Some(key), Some(secret), None) => Credentials::new(key, secret),
            _ => {
                return Err(format!(
                    "set {ACCESS_KEY} and {SECRET_KEY}; profiles and instance roles are not used"
                ));
            }
        };
        let bucket = locate_bucket(
            name,
            ENDPOINT.into_iter().find_map(variable),
            REGION.into_iter().find_map(variable),
        )?;
        // A redirect would send data to a host that nobody has named.
        let http =
            reqwest::Client::builder().connect_timeout(CONNECT_TIMEOUT).redirect(redirect::Policy::none());
        let http = match variable(CA_BUNDLE) {
            Some(file) => http
                .tls_certs_only(read_authorities(file).map_err(|why| format!("{CA_BUNDLE} {file}: {why}"))?),
            // Works on a machine without any authorities.
            None if bucket.base_url().scheme() == "http" => http.tls_certs_only([]),
            None => http,
        };
        Ok(Self { bucket, credentials, http: http.build().map_err(format_error_chain)? })
    }
}

fn locate_bucket(name: &str, endpoint: Option<&str>, region: Option<&str>) -> Result<Bucket, String> {
    if region.is_some_and(|region| {
        !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    }) {
        return Err(format!("{} must be a name such as eu-north-1", REGION[0]));
    }
    let url =
        endpoint.map(str::to_owned).or(region.map(|region| format!("https://s3.{region}.amazonaws.com")));
    let url = url.ok_or_else(|| format!("set {}, or {} for Amazon S3", ENDPOINT[1], REGION[0]))?;
    // Amazon's certificates do not cover names with dots.
    let style = if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
    let region = region.unwrap_or("us-east-1").to_owned();
    let bucket = Url::parse(&url).ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
    bucket.ok_or_else(|| {
        format!("the bucket's name is invalid, or {} is not an http:// or https:// URL", ENDPOINT[1])
    })
}

fn read_authorities(file: &str) -> Result<Vec<Certificate>, String> {
    let pem = std::fs::read(file).map_err(|error| error.to_string())?;
    let certificates = Certificate::from_pem_bundle(&pem).ok().filter(|all| !all.is_empty());
    certificates.ok_or_else(|| "it holds no PEM certificate".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No store is assumed, and a named one gets the bucket in the path.
    #[test]
    fn the_store_must_be_named() {
        let bucket = locate_bucket("b", Some("http://127.0.0.1:1"), Some("eu-north-1")).unwrap();
        assert_eq!((bucket.base_url().as_str(), bucket.region()), ("http://127.0.0.1:1/b/", "eu-north-1"));
        assert!(
            locate_bucket("b", None, None).is_err() && locate_bucket("b", Some("localhost:1"), None).is_err()
        );
    }
}
