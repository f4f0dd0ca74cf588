//! The value files that stay open for reading, so that a cold read seldom has to open one.

use rustix::process::{Resource, getrlimit};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The cache takes this fraction of the process's descriptors, within these bounds.
const DESCRIPTOR_SHARE: u64 = 32;
const FILES_MIN: u64 = 8;
const FILES_MAX: u64 = 1_024;

/// A file is opened anew after this long, so that reads notice when it was deleted or replaced.
const DESCRIPTOR_TTL: Duration = Duration::from_secs(2);

/// See the [module](self). It returns the files that it gives up, so that the caller closes them outside its lock.
#[derive(Debug)]
pub(super) struct DescriptorCache {
    files: HashMap<Arc<str>, (Arc<File>, Instant)>,
    /// The keys of `files`, the oldest first.
    order: VecDeque<Arc<str>>,
    files_max: usize,
}

impl DescriptorCache {
    pub(super) fn for_process() -> Self {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let files_max = (limit / DESCRIPTOR_SHARE).clamp(FILES_MIN, FILES_MAX) as usize;
        Self { files: HashMap::new(), order: VecDeque::new(), files_max }
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<File>> {
        self.files
            .get(name)
            .filter(|(_, opened)| opened.elapsed() < DESCRIPTOR_TTL)
            .map(|(file, _)| file.clone())
    }

    pub(super) fn insert(&mut self, name: &str, file: Arc<File>) -> Option<Arc<File>> {
        let name = Arc::<str>::from(name);
        let closed = self.files.insert(name.clone(), (file, Instant::now())).or_else(|| {
            self.order.push_back(name);
            let oldest = self.order.pop_front_if(|_| self.files.len() > self.files_max)?;
            self.files.remove(&oldest)
        });
        closed.map(|(file, _)| file)
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<File>> {
        self.files.remove(name).inspect(|_| self.order.retain(|other| **other != *name)).map(|(file, _)| file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The oldest file makes room. One that two readers have opened, or that was removed, takes no further place.
    #[tokio::test(start_paused = true)]
    async fn descriptors_are_bounded_and_expire() {
        let mut cache = DescriptorCache { files_max: 2, ..DescriptorCache::for_process() };
        let file = Arc::new(tempfile::tempfile().unwrap());
        let closed = ["a", "a", "b", "c"].map(|name| cache.insert(name, file.clone()).is_some());
        assert_eq!(closed, [false, true, false, true]);
        assert!(cache.remove("c").is_some() && cache.insert("d", file.clone()).is_none());
        assert_eq!(["a", "b", "c", "d"].map(|name| cache.get(name).is_some()), [false, true, false, true]);
        assert_eq!((cache.order.len(), Arc::strong_count(&file)), (2, 3));
        tokio::time::advance(DESCRIPTOR_TTL).await;
        assert!(cache.get("d").is_none());
    }
}
