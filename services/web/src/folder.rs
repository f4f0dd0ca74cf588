//! Serves a site directly from a local folder.

use crate::routing::{RoutingDecision, route_request};
use crate::rules::SiteRules;
use crate::site::{ContentLocation, SiteFile};
use crate::site_request::SiteRequest;
use crate::walk::is_servable_path;
use crate::warnings::BoundedWarnings;
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// A local folder and its rules.
#[derive(Debug)]
pub(crate) struct FolderSite {
    /// The canonical path.
    root: PathBuf,
    rules: SiteRules,
}

/// When a file was changed last, in seconds since 1970.
pub(crate) fn mtime_seconds(metadata: &Metadata) -> u64 {
    let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    modified.map_or(0, |since| since.as_secs())
}

impl FolderSite {
    /// The site in the folder `root`.
    ///
    /// # Errors
    /// If the folder does not exist, or a rule file cannot be read.
    pub(crate) fn open(root: &Path, warnings: &mut BoundedWarnings) -> Result<Self, String> {
        let root = root.canonicalize().map_err(|error| format!("cannot open {}: {error}", root.display()))?;
        if !root.is_dir() {
            return Err(format!("{} is not a folder", root.display()));
        }
        Ok(Self { rules: SiteRules::read_from_folder(&root, warnings)?, root })
    }

    /// Resolves a request. Reads the disk.
    pub(crate) fn resolve_request(&self, visitor: &SiteRequest<'_>) -> RoutingDecision {
        route_request(&self.rules, visitor, &|path| self.lookup_file(path).map(Arc::new))
    }

    fn lookup_file(&self, path: &str) -> Option<SiteFile> {
        if !is_servable_path(path) {
            return None;
        }
        let parts = path.split('/').filter(|part| !part.is_empty());
        // A symlink may point anywhere, so its target must be within the folder.
        let place = parts.fold(self.root.clone(), |place, part| place.join(part)).canonicalize().ok()?;
        let metadata = fs::metadata(&place).ok().filter(Metadata::is_file)?;
        if !place.starts_with(&self.root) {
            return None;
        }
        let (bytes, modified) = (metadata.len(), mtime_seconds(&metadata));
        let nanoseconds = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos();
        let etag = format!("{nanoseconds:x}-{bytes:x}");
        Some(SiteFile::new(path, (ContentLocation::Disk(place), bytes), None, (&etag, modified)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::ResponseSource;
    use service_http1::{Request, empty_header_slots};
    use std::os::unix::fs::symlink;

    /// Hidden files and files outside the folder are never served, even through symlinks.
    #[test]
    fn nothing_leaves_the_folder() {
        let place = tempfile::tempdir().unwrap();
        let root = place.path().join("site");
        fs::create_dir_all(root.join(".git")).unwrap();
        for (name, text) in [
            ("site/index.html", "hi"),
            ("site/.git/config", "x"),
            ("site/index.html~", "x"),
            ("secret", "x"),
            ("site/_headers", "/*\n  a: b\n"),
        ] {
            fs::write(place.path().join(name), text).unwrap();
        }
        symlink(place.path().join("secret"), root.join("out")).unwrap();
        symlink(root.join("index.html"), root.join("in")).unwrap();
        symlink(place.path(), root.join("up")).unwrap();
        let folder = FolderSite::open(&root, &mut BoundedWarnings::default()).unwrap();
        let find = |path: &str| {
            let (head, mut room) = (format!("GET {path} HTTP/1.0\r\n\r\n"), empty_header_slots());
            let (request, _) = Request::read(head.as_bytes(), &mut room).unwrap().unwrap();
            folder.resolve_request(&SiteRequest::new(&request, false).unwrap()).found
        };
        for there in ["/", "/in"] {
            assert!(
                matches!(find(there), ResponseSource::File(_, 200, headers) if headers.is_overridden("a")),
                "{there}"
            );
        }
        for hidden in
            ["/out", "/up/secret", "/.git/config", "/_headers", "//_headers", "/index.html/", "/index.html~"]
        {
            assert_eq!(find(hidden), ResponseSource::StatusOnly(404), "{hidden}");
        }
        assert!(FolderSite::open(&root.join("index.html"), &mut BoundedWarnings::default()).is_err());
    }
}
