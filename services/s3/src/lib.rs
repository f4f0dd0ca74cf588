//! The S3 API for the cluster's files, so that S3's clients and SDKs work at their defaults.
//!
//! Buckets, objects and uploads are those of `service_objects`; this crate keeps no state. It translates requests:
//!
//! ```text
//!   request ──▶ target, query ──▶ operation ──▶ auth ──▶ headers ──▶ permission ──▶ service_objects ──▶ xml
//!               bucket and key    by method     signature  refuses what   for the key        ▲
//!                                 and query                is unsupported                    │
//!   body ──────────────────────────────▶ payload: aws-chunked, signatures, checksums ────────┘
//! ```
//!
//! `dispatch.rs` is that path, and names the function of each operation. A body streams to the chunk store while it is
//! verified, and gets its name only afterwards. A read that lacks permission gets a second chance in `public.rs`.
//!
//! What is missing: ACLs and policies beyond public reads, encryption, lifecycle transitions, object lock, notifications and replication.
//! A request for any of them fails; none is accepted and ignored.

mod access_block;
mod acl;
mod attributes;
mod auth;
mod bucket_policy;
mod buckets;
mod canned_acl;
mod checksum;
mod completion;
mod conditions;
mod copy;
mod cors;
mod delete;
mod dispatch;
mod error;
mod form;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod headers;
mod health;
mod keep_alive;
mod lifecycle;
mod lifecycle_xml;
mod listing;
mod lock_folders;
mod multipart;
mod operation;
mod owner;
mod ownership;
mod payload;
mod policy;
mod post;
mod public;
mod public_buckets;
mod query;
mod range;
mod read;
mod refusal_log;
mod request;
mod tagging;
mod target;
#[cfg(test)]
mod testing;
mod unsigned;
mod versioning;
mod write;
mod xml;

use axum::extract::State;
use dispatch::{Endpoint, handle, host_error_response};
use service_host::{
    ConnectHint, CustomSetting, Host, Listener, ListenerRoutes, Parts, Problem, Right, Routes, Service,
    Settings,
};
use service_objects::Objects;
use std::sync::Arc;
use target::VirtualHostDomain;

const API_REFERENCE: &str = "https://docs.aws.amazon.com/AmazonS3/latest/API/";

const DOMAIN: CustomSetting = CustomSetting::new::<VirtualHostDomain>(
    "domain",
    "",
    "Host name whose subdomains name buckets, as \"s3.internal\" for photos.s3.internal. If empty, the path names the bucket.",
);

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    S3Service
}

/// For `flotilla app`, which has no S3 key, and cannot count on the service `files`.
async fn ensure_bucket(State(host): State<Host>, name: String) -> Result<(), Problem> {
    Ok(Objects::of(&host)?.ensure_bucket(&name).await?)
}

struct S3Service;

impl Service for S3Service {
    fn name(&self) -> &'static str {
        "s3"
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["files"]
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "The S3 API for the cluster's files."
    }

    fn settings(&self) -> Settings {
        Settings::listening("127.0.0.1:9000")
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        vec![DOMAIN, lock_folders::LOCK_FOLDERS, public_buckets::PUBLIC_BUCKETS, lifecycle::DAY_MS]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("http", "S3", |at| {
            let signature = r#"--aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H x-amz-content-sha256:UNSIGNED-PAYLOAD"#;
            format!("curl{} {}", at.options(r#"--cacert "$FLOTILLA_CA_FILE""#, signature), at.url("/"))
        })]
    }

    fn parts(&self, host: &Host) -> Parts {
        let endpoint = Arc::new(Endpoint::new(host.clone(), host.custom_setting(&DOMAIN)));
        let routes = ListenerRoutes::new(API_REFERENCE)
            .route("ANY /", handle, "List the buckets, or call an S3 operation on the host's bucket")
            .route("ANY /{*path}", handle, "Call an S3 operation on a bucket or an object")
            .map_router(|router| router.with_state(endpoint));
        // Each operation that writes checks that right itself.
        Parts::new()
            .routes(Routes::new().route(
                "POST /buckets",
                Right::Admin,
                ensure_bucket,
                "ensureBucket",
                "Create the bucket that the body names, unless it exists",
            ))
            .listener(Listener::cross_site_http("http", Right::Read, routes, host_error_response))
            .task(Objects::sweeper_task())
            .task(Objects::lifecycle_task(host))
    }
}
