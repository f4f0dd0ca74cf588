//! The operations on a bucket's lifecycle rules, and the header `x-amz-expiration`.

use crate::buckets::{absent_configuration, read_bucket};
use crate::error::{ErrorCode, S3Error};
use crate::headers::set_header;
use crate::lifecycle_xml::{parse_rules, write_rules};
use crate::request::S3Request;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use http_routes::conditions::http_date;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use service_host::{BoundedCache, CustomSetting, Right};
use service_objects::{Attributes, Lifecycle, LifecycleRule, ObjectInfo, Objects};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

pub(crate) const DAY_MS: CustomSetting = CustomSetting::new::<NonZeroU64>(
    "lifecycle_day_ms",
    "86400000",
    "For tests only: the length of a day in the lifecycle rules that are put through this node. The rules keep it.",
);

/// It concerns only transitions. Terraform sends S3's default, and waits until it reads that back.
const TRANSITION_SIZE: (&str, &str) =
    ("x-amz-transition-default-minimum-object-size", "all_storage_classes_128K");

const CACHE_TTL: Duration = Duration::from_secs(5);
const CACHE_BYTES_MAX: usize = 4 << 20;

/// The memory of a cached bucket, rule or tag beside its text.
const ITEM_COST_BYTES: usize = 512;

/// An object stays readable while the shard of its bucket is not.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The last second that an HTTP date can express.
const DATE_MS_MAX: u64 = 253_402_207_200_000;

const ESCAPED_IN_ID: &AsciiSet = &CONTROLS.add(b'"').add(b'%').add(b'\\');

/// The buckets' rules for the header, so that a request for an object reads no second key. They never decide a deletion.
struct RuleCache(BoundedCache<String, CachedRules>);

struct CachedRules {
    lifecycle: Option<Arc<Lifecycle>>,
    expires_at: Mutex<Instant>,
}

impl Default for RuleCache {
    fn default() -> Self {
        Self(BoundedCache::new(CACHE_BYTES_MAX))
    }
}

pub(crate) async fn get_lifecycle(request: &S3Request) -> Result<Response, S3Error> {
    let lifecycle = read_bucket(request).await?.lifecycle()?;
    let lifecycle = lifecycle.ok_or_else(|| absent_configuration(ErrorCode::NoSuchLifecycleConfiguration))?;
    Ok(([TRANSITION_SIZE], write_rules(lifecycle.rules())).into_response())
}

pub(crate) async fn put_lifecycle(request: &S3Request, body: Body) -> Result<Response, S3Error> {
    let bucket = request.authorized_bucket(Right::Write, "")?;
    let (name, default) = TRANSITION_SIZE;
    if request.header(name)?.is_some_and(|value| value != default) {
        return Err(S3Error::not_implemented(format_args!("transitions, or another {name} than {default}")));
    }
    store(request, bucket, parse_rules(&request.read_document(body).await?)?).await?;
    Ok([TRANSITION_SIZE].into_response())
}

pub(crate) async fn delete_lifecycle(request: &S3Request) -> Result<Response, S3Error> {
    store(request, request.authorized_bucket(Right::Write, "")?, Vec::new()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Says when the request's object expires, if a rule applies to it and the request names no version.
pub(crate) async fn add_expiration_header(
    request: &S3Request,
    headers: &mut HeaderMap,
    key: &str,
    info: &ObjectInfo,
    attributes: &Attributes,
) -> Result<(), S3Error> {
    if request.query.get("versionId").is_none()
        && let Some(lifecycle) = cached_rules(request).await
        && let Some((expiry_ms, id)) = lifecycle.expiry_of(key, info, attributes)
    {
        let (date, id) = (http_date(expiry_ms.min(DATE_MS_MAX)), utf8_percent_encode(id, ESCAPED_IN_ID));
        set_header(headers, "x-amz-expiration", &format!(r#"expiry-date="{date}", rule-id="{id}""#))?;
    }
    Ok(())
}

async fn store(request: &S3Request, bucket: &str, rules: Vec<LifecycleRule>) -> Result<(), S3Error> {
    request.objects.set_lifecycle(bucket, rules, request.host.custom_setting(&DAY_MS)).await?;
    request.host.shared::<RuleCache>().0.remove(&request.target.bucket);
    Objects::wake_lifecycle_task(&request.host);
    Ok(())
}

async fn cached_rules(request: &S3Request) -> Option<Arc<Lifecycle>> {
    let (cache, name, now) = (request.host.shared::<RuleCache>(), &request.target.bucket, Instant::now());
    if let Some(cached) = cache.0.get(name) {
        let mut expires_at = cached.expires_at.lock();
        if now < *expires_at {
            return cached.lifecycle.clone();
        }
        // Only this request waits for the new rules.
        *expires_at = now + LOAD_TIMEOUT;
    }
    let loaded = timeout(LOAD_TIMEOUT, Box::pin(request.objects.bucket(name))).await;
    let lifecycle = loaded.ok().and_then(|bucket| bucket.ok()?.lifecycle().ok()?).map(Arc::new);
    let rule_bytes: usize = lifecycle.iter().flat_map(|lifecycle| lifecycle.rules()).map(cost_bytes).sum();
    let cached =
        CachedRules { lifecycle: lifecycle.clone(), expires_at: Mutex::new(Instant::now() + CACHE_TTL) };
    cache.0.insert(name.clone(), Arc::new(cached), ITEM_COST_BYTES + rule_bytes);
    lifecycle
}

fn cost_bytes(LifecycleRule { id, filter, .. }: &LifecycleRule) -> usize {
    let tags: usize = filter.tags.iter().map(|(key, value)| ITEM_COST_BYTES + key.len() + value.len()).sum();
    ITEM_COST_BYTES + id.len() + filter.prefix.as_ref().map_or(0, String::len) + tags
}
