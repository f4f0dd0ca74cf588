//! Splits the reply of a read into pages, each of which needs only its own items in memory.

use crate::arguments::parse_integer;
use crate::error::CommandError;
use crate::head::{CollectionType, LIST_ITEMS as ITEMS};
use crate::item_cursor::ItemCursor;
use crate::member_key::{NAMES, load_names};
use crate::reply::Reply;
use crate::strings::{mget, resolve_index_range};
use crate::unit::{ValidatedCommand, execute_command};
use crate::view::{CollectionHandle, NamedItems, TxnView};
use crate::{lists, streams, zset_ranges};
use bytes::Bytes;

/// Where a page begins. The default is the start of the reply.
#[derive(Clone, Debug, Default)]
pub(crate) struct PagePosition {
    /// The index of an argument of `MGET`, or the cursor of a scan of keys.
    pub(crate) key: u64,
    pub(crate) items: Option<ItemCursor>,
}

/// An aggregate of the whole reply's type, and the position of the next.
pub(crate) type ReplyPage = (Reply, Option<PagePosition>);

/// Whether the reply of the data command `name` can be sent in pages.
pub fn is_streamable(name: &str) -> bool {
    name == "mget" || listed_type(name).is_some()
}

/// Reads a page of at most `count` items. The first page of a collection is empty, and only resolves the range.
pub(crate) fn read_page(
    view: &mut TxnView<'_>,
    command: &ValidatedCommand,
    position: &PagePosition,
    count: usize,
) -> Result<ReplyPage, CommandError> {
    view.begin_command(command.db);
    view.layout = command.layout;
    let (name, arguments) = (command.spec.name, command.arguments());
    let Some(kind) = listed_type(name) else {
        let start = position.key as usize;
        let end = arguments.len().min(start + count);
        let next = (end < arguments.len()).then_some(PagePosition { key: end as u64, items: None });
        return Ok((mget(view, &arguments[start..end])?, next));
    };
    let Some(collection) = view.open_collection(&arguments[0], kind)? else {
        return Ok((execute_command(view, command).ok_or(CommandError::MissingData)?, None));
    };
    let (reply, rest) = match position.items.clone() {
        Some(cursor) => cursor.advance(view, &collection, count)?,
        None => open_cursor(view, &collection, name, &arguments[1..])?.advance(view, &collection, 0)?,
    };
    Ok((reply, rest.map(|rest| PagePosition { key: 0, items: Some(rest) })))
}

fn listed_type(name: &str) -> Option<CollectionType> {
    match name {
        "lrange" => Some(CollectionType::List),
        "hgetall" | "hkeys" | "hvals" => Some(CollectionType::Hash),
        "smembers" => Some(CollectionType::Set),
        "xrange" | "xrevrange" => Some(CollectionType::Stream),
        "zrange" | "zrevrange" | "zrangebyscore" | "zrevrangebyscore" | "zrangebylex" | "zrevrangebylex" => {
            Some(CollectionType::Sorted)
        }
        _ => None,
    }
}

/// `arguments` follow the key.
fn open_cursor(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    name: &str,
    arguments: &[Bytes],
) -> Result<ItemCursor, CommandError> {
    Ok(match name {
        "lrange" => {
            let range = resolve_index_range(
                parse_integer(&arguments[0])?,
                parse_integer(&arguments[1])?,
                of.item_count(),
            );
            let (from, limit) = range.map_or((0, 0), |(from, to)| (from, to + 1 - from));
            let all = ItemCursor::new(ITEMS, |view, list, items| {
                lists::load_elements(view, list, values_of(items)).map(Reply::bulk_array)
            });
            ItemCursor { from: lists::list_item_key(of, from).to_vec(), limit, ..all }
        }
        "hgetall" => ItemCursor::new(NAMES, |view, hash, mut items| {
            view.load_values(hash, items.iter_mut().map(|(_, stored)| stored))?;
            let fields = load_names(view, hash, items)?.into_iter();
            Ok(Reply::Map(fields.map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect()))
        }),
        "hvals" => ItemCursor::new(NAMES, |view, hash, items| {
            let mut values = values_of(items);
            view.load_values(hash, &mut values)?;
            Ok(Reply::bulk_array(values))
        }),
        "hkeys" => {
            ItemCursor::new(NAMES, |view, hash, items| name_replies(view, hash, items).map(Reply::Array))
        }
        "smembers" => {
            ItemCursor::new(NAMES, |view, set, items| name_replies(view, set, items).map(Reply::Set))
        }
        "xrange" | "xrevrange" => streams::range_cursor(of, arguments, name == "xrevrange")?,
        _ => zset_ranges::range_cursor(view, of, name, arguments)?,
    })
}

fn values_of(items: NamedItems) -> Vec<Bytes> {
    items.into_iter().map(|(_, value)| value).collect()
}

fn name_replies(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    items: NamedItems,
) -> Result<Vec<Reply>, CommandError> {
    Ok(load_names(view, of, items)?.into_iter().map(|(name, _)| Reply::Bulk(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{FakeStore, new_unit, split_command};
    use crate::read_cache::ReadCache;
    use client::ClusterTime;

    fn fetch_page(store: &FakeStore, line: &str, position: &PagePosition) -> ReplyPage {
        let (unit, mut known) = (new_unit(&[split_command(line)]), ReadCache::default());
        loop {
            let mut view = TxnView::new(&known, ClusterTime::from_exact_ms(1_000));
            let page = read_page(&mut view, &unit.requests[0], position, 2);
            let needs = view.into_effects().needs;
            if needs.is_empty() {
                return page.map_err(Reply::from).unwrap();
            }
            known.insert_results(store.serve_reads(needs, &Default::default()));
        }
    }

    fn elements(reply: Reply) -> Vec<String> {
        match reply {
            Reply::Array(all) | Reply::Set(all) => all.iter().map(|one| format!("{one:?}")).collect(),
            Reply::Map(all) | Reply::Pairs(all) => all.iter().map(|pair| format!("{pair:?}")).collect(),
            other => panic!("no aggregate: {other:?}"),
        }
    }

    /// The pages of a reply have its type, and together its elements.
    #[test]
    fn pages_add_up_to_the_reply() {
        let mut store = FakeStore::default();
        for number in 1..=9 {
            for line in
                "LPUSH l #,HSET h f# #,SADD s m#,ZADD z # m#,ZADD y 0 m#,XADD x #-0 f #,SET k# #".split(',')
            {
                store.run_command_line(&line.replace('#', &number.to_string()));
            }
        }
        let lines = "LRANGE l 1 -2,LRANGE l 20 30,HGETALL h,HGETALL none,HKEYS h,HVALS h,SMEMBERS s,MGET k1 l k2 none k1,\
            ZRANGE z 3 -2 WITHSCORES,ZREVRANGE z 1 5,ZRANGEBYSCORE z (1 8 LIMIT 3 3,ZREVRANGEBYSCORE z 8 (2,\
            ZRANGEBYLEX y (m2 +,ZREVRANGEBYLEX y [m7 -,XRANGE x (2-0 + COUNT 5,XREVRANGE x 8 3";
        for line in lines.split(',') {
            let (whole, mut paged, mut next) =
                (store.run_command_line(line), Vec::new(), Some(PagePosition::default()));
            while let Some(position) = next {
                let page;
                (page, next) = fetch_page(&store, line, &position);
                assert_eq!(std::mem::discriminant(&page), std::mem::discriminant(&whole), "{line}");
                paged.extend(elements(page));
            }
            let mut whole = elements(whole);
            if line.starts_with(['H', 'S']) {
                whole.sort();
                paged.sort();
            }
            assert_eq!(paged, whole, "{line}");
        }
    }
}
