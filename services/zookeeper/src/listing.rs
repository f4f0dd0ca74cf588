//! Lists directories of any size. A frame begins with its length, so a listing is measured first, and then sent piece by piece.
//!
//! Both passes read pages of encoded names, which all connections share for as long as the directory's `pzxid` stays. A connection
//! holds no page while it waits for its client.

use bytes::{BufMut, Bytes, BytesMut};
use client::tree::{HistoryPosition, KeyRange, Tree, TreeError, TreeRefusal};
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::SharedReads;
use std::collections::BTreeSet;
use std::sync::Arc;
use trees::znodes::{ZnodeKey, built_in_children, children_prefix, descendants_prefix};
use trees::{QueryKind, TreeChange, TreeQuery};
use zookeeper_wire::{ErrorCode, Response};

/// The size of a page of keys. It takes up to four times that while it is decoded.
const PAGE_BYTES: u32 = 128 << 10;

/// What a page allows for each child. Small pages share a batch with other calls.
const EXPECTED_CHILD_BYTES: u32 = 8 << 10;

/// The length of a frame or a list.
const LENGTH_BYTES: usize = 4;

pub(crate) struct ChildLister {
    tree: Tree,
    pages: SharedReads<NamePage>,
}

/// A directory at one revision.
pub(crate) struct ChildListing<'a> {
    pub(crate) path: &'a str,
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
    pub(crate) children_revision: u64,
    pub(crate) children: u32,
    /// Lists this session's ephemerals that start with `path` instead. Their index has no history, so that passes all znodes.
    pub(crate) owner: Option<i64>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ListingSize {
    names: usize,
    pub(crate) bytes: usize,
}

/// So many bytes into the names from `first` on. That holds also if a page is read again, and ends elsewhere.
#[derive(Default)]
pub(crate) struct ListingCursor {
    first: Vec<u8>,
    offset: usize,
}

struct NamePage {
    encoded: Vec<u8>,
    names: usize,
    /// The least name of the next page.
    next: Option<Vec<u8>>,
}

impl ListingSize {
    /// Data is encoded as a list of bytes.
    pub(crate) fn of_data(bytes: usize) -> Self {
        Self { names: bytes, bytes }
    }
}

impl ChildLister {
    pub(crate) fn new(tree: Tree, cache_bytes: usize) -> Self {
        Self { tree, pages: SharedReads::new(cache_bytes, 4 * PAGE_BYTES as usize) }
    }

    pub(crate) async fn measure(&self, listing: &ChildListing<'_>) -> Result<ListingSize, TreeError> {
        let (mut size, mut next) = (ListingSize::default(), (listing.children > 0).then(Vec::new));
        while let Some(first) = next {
            let page = self.page(listing, &first).await?;
            size = ListingSize { names: size.names + page.names, bytes: size.bytes + page.encoded.len() };
            next = page.next.clone();
        }
        Ok(size)
    }

    /// A copy of the next bytes; `None` at the end.
    pub(crate) async fn next_piece(
        &self,
        listing: &ChildListing<'_>,
        cursor: &mut ListingCursor,
    ) -> Result<Option<Vec<u8>>, TreeError> {
        loop {
            let page = self.page(listing, &cursor.first).await?;
            let rest = page.encoded.get(cursor.offset..).unwrap_or_default();
            let piece = rest.chunks(UNCOUNTED_BYTES_MAX).next();
            cursor.offset += piece.map_or(0, <[u8]>::len);
            if let Some((first, offset)) =
                page.next.clone().zip(cursor.offset.checked_sub(page.encoded.len()))
            {
                *cursor = ListingCursor { first, offset };
            }
            if piece.is_some() || page.next.is_none() {
                return Ok(piece.map(<[u8]>::to_vec));
            }
        }
    }

    async fn page(&self, listing: &ChildListing<'_>, first: &[u8]) -> Result<Arc<NamePage>, TreeError> {
        let key = proto::encode(&(
            listing.incarnation,
            listing.children_revision,
            listing.owner,
            listing.path,
            first,
        ));
        let read = || self.read_page(listing, first);
        match self.pages.get(&key, &|_| true, &|| Box::pin(read())).await {
            // The read may have been that of a slower client, at an older revision.
            Err(TreeError::Refused(TreeRefusal::Compacted)) => {
                let key = proto::encode(&(key, listing.revision));
                self.pages.get(&key, &|_| true, &|| Box::pin(read())).await
            }
            page => page,
        }
    }

    async fn read_page(
        &self,
        listing: &ChildListing<'_>,
        first: &[u8],
    ) -> Result<(NamePage, usize), TreeError> {
        let prefix =
            if listing.owner.is_some() { descendants_prefix("/") } else { children_prefix(listing.path) };
        // No UTF-8 has this byte.
        let [start, end] = [first, &[u8::MAX]].map(|name| [&prefix, name].concat());
        let (range, at) =
            (KeyRange::Between(&start[..], &end[..]), Some(HistoryPosition::end_of(listing.revision)));
        let bytes_max = listing.children.saturating_mul(EXPECTED_CHILD_BYTES).min(PAGE_BYTES);
        let mut cursor = None::<Bytes>;
        loop {
            let kind = QueryKind::Range { range, at, limit: u64::MAX, counts_all: false };
            let query = TreeQuery { kind, has_values: false, cursor: cursor.as_deref() };
            let page = self.tree.query_page(&query, bytes_max).await?;
            if page.state.incarnation != listing.incarnation {
                return Err(TreeRefusal::Compacted.into());
            }
            cursor = page.cursor;
            // A page may pass nothing but deletions.
            if cursor.is_none() || !page.rows.is_empty() {
                let names = Vec::from_iter(page.rows.iter().map(|row| &row.entry.key[prefix.len()..]));
                let names = match listing.owner {
                    None => NamePage::new(listing.path, first, &names, cursor.is_some()),
                    Some(owner) => {
                        let last = names.last().copied().filter(|_| cursor.is_some());
                        NamePage::of_ephemerals(owner, listing.path, &page.rows, last)
                    }
                };
                let bytes = names.encoded.capacity();
                return Ok((names, bytes));
            }
        }
    }
}

impl NamePage {
    /// Merges the `stored` names from `first` on with the built-in ones among them.
    fn new(path: &str, first: &[u8], stored: &[&[u8]], has_more: bool) -> Self {
        let last = stored.last().copied().filter(|_| has_more);
        let built_in = built_in_children(path).iter().map(|name| name.as_bytes());
        let mut names = BTreeSet::<&[u8]>::new();
        names.extend(stored.iter().copied());
        names.extend(built_in.filter(|name| *name >= first && last.is_none_or(|last| *name <= last)));
        Self::encode(&Vec::from_iter(names), last)
    }

    fn of_ephemerals(owner: i64, prefix: &str, rows: &[TreeChange], last: Option<&[u8]>) -> Self {
        let owned = rows.iter().filter(|row| row.entry.counters.lease == owner);
        let paths = Vec::from_iter(owned.filter_map(|row| ephemeral_path(&row.entry.key, prefix)));
        Self::encode(&Vec::from_iter(paths.iter().map(String::as_bytes)), last)
    }

    /// The next page, if there is one, follows `last`.
    fn encode(names: &[&[u8]], last: Option<&[u8]>) -> Self {
        let mut encoded = Vec::with_capacity(names.iter().map(|name| LENGTH_BYTES + name.len()).sum());
        for name in names {
            encoded.put_u32(name.len() as u32);
            encoded.put_slice(name);
        }
        Self { encoded, names: names.len(), next: last.map(|last| [last, &[0]].concat()) }
    }
}

/// What `getEphemerals` lists for a key of its session.
pub(crate) fn ephemeral_path(key: &[u8], prefix: &str) -> Option<String> {
    match ZnodeKey::parse(key)? {
        ZnodeKey::Data(path) => {
            Some(path).filter(|path| prefix.trim().is_empty() || path.starts_with(prefix))
        }
        ZnodeKey::Directory(_) => None,
    }
}

/// The parts of a reply's frame before, between and after its listings, for which `result` has empty lists. `None` if no frame can
/// be so long.
pub(crate) fn frame_around(
    xid: i32,
    zxid: i64,
    result: &Result<Response, ErrorCode>,
    sizes: &[ListingSize],
) -> Option<Vec<BytesMut>> {
    let (mut frame, mut offsets, mut parts) = (BytesMut::new(), Vec::new(), Vec::new());
    Response::encode_marking_names(xid, zxid, result, &mut frame, &mut |offset| offsets.push(offset));
    assert_eq!(offsets.len(), sizes.len(), "each empty field has a size");
    let length = frame.len() - LENGTH_BYTES + sizes.iter().map(|size| size.bytes).sum::<usize>();
    frame[..LENGTH_BYTES].copy_from_slice(&i32::try_from(length).ok()?.to_be_bytes());
    for (offset, size) in offsets.into_iter().zip(sizes).rev() {
        parts.push(frame.split_off(offset + LENGTH_BYTES));
        frame[offset..].copy_from_slice(&(size.names as u32).to_be_bytes());
    }
    parts.push(frame);
    parts.reverse();
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use zookeeper_wire::Stat;

    /// The parts and the pages together are the frame of the whole reply.
    #[test]
    fn a_streamed_reply_equals_a_whole_one() {
        let reply = |names: Vec<String>| {
            let last = Ok((12, Response::Children(names.clone(), Stat::default())));
            Ok(Response::Multi(vec![Ok((8, Response::Names(names))), Err(ErrorCode::NO_NODE), last]))
        };
        let (page, mut whole) = (NamePage::new("/", b"", &[b"a", b"zz"], false), BytesMut::new());
        Response::encode(1, 2, &reply(["a", "zookeeper", "zz"].map(String::from).into()), &mut whole);
        let size = ListingSize { names: page.names, bytes: page.encoded.len() };
        let parts = frame_around(1, 2, &reply(Vec::new()), &[size; 2]).unwrap();
        assert_eq!(whole, [&parts[0][..], &page.encoded, &parts[1], &page.encoded, &parts[2]].concat());
        assert!(
            frame_around(1, 2, &reply(Vec::new()), &[ListingSize { bytes: 1 << 30, ..size }; 2]).is_none()
        );
    }

    /// A built-in child is listed once, wherever the pages end and whether or not it has a key.
    #[test]
    fn a_built_in_child_is_on_one_page() {
        for (last, names) in [("a", (1, 2)), ("zookeeper", (1, 1)), ("zp", (2, 1))] {
            let page = NamePage::new("/", b"", &[last.as_bytes()], true);
            assert_eq!((page.names, NamePage::new("/", &page.next.unwrap(), &[b"zz"], false).names), names);
        }
    }
}
