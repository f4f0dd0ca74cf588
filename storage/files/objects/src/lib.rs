//! The file namespace that all file interfaces share: buckets, objects and uploads.
//!
//! An *object* is one key of the space [`SPACE`]. Its value holds the attributes and either the bytes, up to
//! [`INLINE_BYTES_MAX`], or *extents* of blobs in the chunk store. A write has two steps: the bytes are *staged*, which makes
//! them durable but invisible, and one transaction in one shard then gives them their name.
//!
//! ```text
//! stage ─► ObjectWriter ─► Staged ─┬─ put ───────────────────────────────────────────► object
//!                                  └─ put_part, put_part_at ─► upload ─ complete… ───► object
//! ```
//!
//! Every committed blob has one owner: an object, a version or a part. The transaction that drops an owner also releases its blobs, on
//! condition that the owner is unchanged, so no crash or race leaks a blob or releases one in use.
//!
//! | Topic | Methods of [`Objects`] | File |
//! |---|---|---|
//! | buckets | `create_bucket`, `ensure_bucket`, `bucket`, `list_buckets`, `set_bucket_attribute`, `delete_bucket` | `bucket.rs` |
//! | staging | `stage`, `stage_stream` | `staging.rs` |
//! | writes | `put`, `put_bytes`, `with_bucket_creation`, `copy`, `set_attributes`, `set_version_attributes` | `write.rs` |
//! | deletions | `delete`, `delete_version` | `deletion.rs` |
//! | versions | `set_versioning`, `get_version`, `list_versions`, `undelete`, `revert` | `history.rs`, `version*.rs` |
//! | reads | `get`, `download`, `read`, `read_all` | `read.rs` |
//! | listings | `list`, `list_uploads`, `visit_paths` | `listing.rs` |
//! | uploads | `create_upload`, `upload`, `set_upload_size`, `abort_upload` | `upload_lifecycle.rs` |
//! | parts | `put_part`, `put_part_at`, `parts` | `parts.rs` |
//! | completion | `complete_parts`, `complete`, `concatenate` | `completion.rs` |
//! | callers that may only add | `with_caller`, `check_destination`, `check_upload_owner` | `protection.rs` |
//! | the memory budget | `with_holder`, `memory_account` | `memory.rs` |
//! | lifecycle rules | `set_lifecycle`, `apply_lifecycle`, `lifecycle_task` | `lifecycle.rs`, `expiry.rs`, `expiry_task.rs` |
//! | sizes and quotas | `count_bucket`, `bucket_usage`, `set_quota`, `check_quota` | `usage.rs`, `quota.rs` |
//! | cleanup | `sweeper_task`, `sweep` | `sweeper.rs` |
//! | lost chunks | `give_up`, `is_part_of_object` | `data_kind.rs` |
//!
//! ```no_run
//! # async fn example(host: &service_host::Host) -> Result<(), service_objects::Error> {
//! use service_objects::{Attributes, ObjectPath, Objects};
//! let objects = Objects::of(host)?;
//! let path: ObjectPath = "notes/today.txt".parse()?;
//! objects.ensure_bucket(path.bucket()).await?;
//! objects.put_bytes(&path, "hello".into(), Attributes::with_content_type("text/plain")).await?;
//! let object = objects.get(&path).await?;
//! assert_eq!(objects.read_all(&object, 1 << 20).await?, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! Every method that reaches the cluster can fail with [`Error::Store`]. So can one that finds no room in the node's memory
//! budget. Interfaces check who may reach a path. This crate never shares a blob between objects or versions: a
//! copy copies the bytes.

mod bucket;
mod commit;
mod completion;
mod data_kind;
mod deletion;
mod digest;
mod error;
mod expiry;
mod expiry_task;
mod history;
mod keys;
mod lifecycle;
mod listing;
mod memory;
mod metadata;
mod object;
mod parts;
mod path;
mod protection;
mod quota;
mod read;
mod record;
mod restore;
mod rule_clock;
mod staging;
mod sweeper;
mod upload;
mod upload_lifecycle;
mod usage;
mod version_access;
mod version_id;
mod version_listing;
mod versioning;
mod write;

pub use bucket::Bucket;
pub use data_kind::FileData;
pub use deletion::DeletionOutcome;
pub use digest::Hashes;
pub use error::Error;
pub use expiry::ExpiryProgress;
pub use lifecycle::{Expiration, Lifecycle, LifecycleFilter, LifecycleRule};
pub use listing::{ListRequest, ListedObject, ListedUpload, Listing};
pub use metadata::{Attributes, Condition, ETag, ETagMatch, ObjectInfo};
pub use object::{Object, ObjectPart};
pub use path::{ObjectPath, check_bucket_name};
pub use read::ByteStream;
pub use staging::{ObjectWriter, Staged};
pub use upload::{CompleteUploadRequest, NewUpload, Part, Upload, UploadId, UploadKind};
pub use usage::{BucketUsage, CountUrgency};
pub use version_id::VersionId;
pub use version_listing::ListedVersion;
pub use versioning::Versioning;

use chunks::Chunks;
use client::Client;
use parking_lot::Mutex;
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_host::{BudgetHolder, Caller, Host};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The protected space that holds buckets, objects and uploads.
pub const SPACE: &str = "flotilla-files";

/// The longest key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 1024;

/// The largest object: 5 TiB.
pub const OBJECT_BYTES_MAX: u64 = 5 << 40;

/// An object that is put in one piece of at most this size stays in its key.
pub const INLINE_BYTES_MAX: usize = 4 << 10;

/// The most parts of an upload of any kind, because the object's value lists them. A writer by offset must therefore choose
/// parts of at least a 10,000th of the file.
pub const PARTS_MAX: u32 = 10_000;

/// The most bytes of names and values in an object's [`Attributes`].
pub const ATTRIBUTE_BYTES_MAX: usize = 32 << 10;

/// The most bytes of names and values in a [`Bucket`]'s attributes.
pub const BUCKET_ATTRIBUTE_BYTES_MAX: usize = 128 << 10;

/// The longest stored checksum of an object or a part.
pub const CHECKSUM_BYTES_MAX: usize = 67;

/// The most entries in one page of a listing.
pub const LIST_ENTRIES_MAX: usize = 10_000;

/// How long a completed upload still answers, for a client that missed the reply.
pub const COMPLETED_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);

/// A handle to the namespace. It is cheap to create and to clone.
#[derive(Clone)]
pub struct Objects {
    /// In [`SPACE`].
    client: Client,
    chunks: Chunks,
    caller: Caller,
    holder: Option<BudgetHolder>,
    creates_buckets: bool,
    /// Shared by the handles of one host.
    meters: Arc<usage::UsageMeters>,
    /// Only in a simulation.
    seeded: Option<Arc<Mutex<StdRng>>>,
}

impl Objects {
    /// The namespace as `client` and `chunks` reach it. The client must create missing spaces, or [`SPACE`] must exist.
    pub fn new(client: Client, chunks: Chunks) -> Self {
        Self::with_meters(&client, chunks, Arc::default())
    }

    fn with_meters(client: &Client, chunks: Chunks, meters: Arc<usage::UsageMeters>) -> Self {
        Self {
            client: client.space(SPACE),
            chunks,
            caller: Caller::Anybody,
            holder: None,
            creates_buckets: false,
            meters,
            seeded: None,
        }
    }

    /// For simulations: `seed` determines ids, versions and pauses, so no two handles may be given the same one.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        Self { seeded: Some(Arc::new(Mutex::new(StdRng::seed_from_u64(seed)))), ..self }
    }

    /// The namespace of a service's cluster.
    ///
    /// # Errors
    /// [`Error::Store`] in a host without a disk.
    pub fn of(host: &Host) -> Result<Self, Error> {
        Ok(Self::with_meters(&host.space(), host.chunks()?.clone(), host.shared()))
    }

    /// As [`of`](Self::of), for background work: it creates no space, so a cluster without files gets none.
    ///
    /// # Errors
    /// As [`of`](Self::of).
    pub fn existing(host: &Host) -> Result<Self, Error> {
        Ok(Self::with_meters(host.client(), host.chunks()?.clone(), host.shared()))
    }

    fn random<T>(&self) -> T
    where
        StandardUniform: Distribution<T>,
    {
        self.seeded.as_ref().map_or_else(rand::random, |seeded| seeded.lock().random())
    }
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").finish_non_exhaustive()
    }
}
