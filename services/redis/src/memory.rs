//! `MEMORY`: estimates the bytes that a key takes in each replica.

use crate::head::{Head, Kind, LIST_ITEMS, What};
use crate::names::NAMES;
use crate::place::place;
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax, unknown_subcommand};
use crate::streams::ENTRIES;
use crate::view::View;
use bytes::Bytes;

/// The store's approximate overhead per record, in bytes.
const RECORD_BYTES: usize = 64;

/// What an item's key has between the key of its head and its name: a separator, the collection's id and the section.
const ITEM_KEY_BYTES: usize = 10;

/// How many items are measured without `SAMPLES`, as in Redis.
const SAMPLES_DEFAULT: usize = 5;

const HELP: [&str; 7] = [
    "MEMORY <subcommand> [<arg> ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Estimate the bytes of a key in one replica from <count> items (default 5; 0 measures all).",
    "PURGE",
    "    Do nothing.",
    "HELP",
    "    Print this help.",
];

pub(crate) fn memory(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match arguments {
        [word, key, options @ ..] if is(word, "USAGE") => usage(view, key, samples(options)?),
        [word] if is(word, "USAGE") => refused("ERR wrong number of arguments for 'memory|usage' command"),
        [word] if is(word, "PURGE") => Ok(Reply::OK),
        [word] if is(word, "HELP") => Ok(Reply::Array(HELP.map(|line| Reply::Simple(line.into())).into())),
        _ => unknown_subcommand("MEMORY", &arguments[0]),
    }
}

fn samples(options: &[Bytes]) -> Result<usize, Stop> {
    let (pairs, []) = options.as_chunks::<2>() else { return syntax() };
    pairs.iter().try_fold(SAMPLES_DEFAULT, |_, [option, count]| {
        if !is(option, "SAMPLES") {
            return syntax();
        }
        match usize::try_from(integer(count)?) {
            Ok(0) => Ok(usize::MAX),
            Ok(count) => Ok(count),
            Err(_) => syntax(),
        }
    })
}

fn usage(view: &mut View<'_>, key: &[u8], samples: usize) -> Done {
    let Some(head) = view.head(key)? else { return Ok(Reply::Nothing) };
    let key_bytes = place(key).len();
    let head_bytes = RECORD_BYTES + key_bytes + head.write().len();
    let Head { what: What::Many(many), .. } = head else { return Ok(Reply::count(head_bytes)) };
    let Some(of) = view.open(key, many.kind)? else { return Ok(Reply::Nothing) };
    let (section, records_per_item) = match many.kind {
        Kind::List => (LIST_ITEMS, 1),
        Kind::Hash | Kind::Set => (NAMES, 1),
        Kind::Sorted => (NAMES, 2),
        Kind::Stream => (ENTRIES, 1),
    };
    let start = many.start();
    let items = view.first(&of, section, start.get(1..).unwrap_or_default(), samples.min(of.count()))?;
    let item_bytes = |(name, value): &(Vec<u8>, Bytes)| {
        records_per_item * (RECORD_BYTES + key_bytes + ITEM_KEY_BYTES + name.len() + value.len())
    };
    let measured: usize = items.iter().map(item_bytes).sum();
    Ok(Reply::count(head_bytes + measured.saturating_mul(of.count()) / items.len().max(1)))
}
