//! The table of data commands: their names, arities, keys and handlers.

use crate::stop::Done;
use crate::view::View;
use crate::{
    bitfield, groups, hashes, keys, lists, memory, ranges, script, sets, sort, sorted, streams, strings,
};
use bytes::Bytes;

/// Executes a command, given its arguments without its name.
pub(crate) type Run = fn(&mut View<'_>, &[Bytes]) -> Done;

/// What a command does to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Reads,
    Writes,
    /// It writes, and blocks while there is no data.
    Waits,
}

/// A command's name, signature and handler.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    /// The number of words including the name; if negative, the minimum number.
    pub(crate) arity: i32,
    pub(crate) effect: Effect,
    /// The positions of the keys, where the name is 0: the first, the last (negative counts from the end), and the step.
    pub(crate) keys: (i32, i32, i32),
    pub(crate) run: Run,
}

const fn entry(name: &'static str, arity: i32, effect: Effect, keys: (i32, i32, i32), run: Run) -> Entry {
    Entry { name, arity, effect, keys, run }
}

const ONE: (i32, i32, i32) = (1, 1, 1);
const TWO: (i32, i32, i32) = (1, 2, 1);
const ALL: (i32, i32, i32) = (1, -1, 1);
const BUT_LAST: (i32, i32, i32) = (1, -2, 1);
/// The keys' positions depend on the arguments.
const OPEN: (i32, i32, i32) = (0, 0, 0);

use Effect::{Reads, Waits, Writes};

/// Sorted by name.
pub(crate) static COMMANDS: &[Entry] = &[
    entry("append", 3, Writes, ONE, strings::append),
    entry("bitcount", -2, Reads, ONE, strings::bitcount),
    entry("bitfield", -2, Writes, ONE, bitfield::bitfield),
    entry("bitfield_ro", -2, Reads, ONE, bitfield::bitfield_ro),
    entry("bitop", -4, Writes, (2, -1, 1), strings::bitop),
    entry("bitpos", -3, Reads, ONE, strings::bitpos),
    entry("blmove", 6, Waits, TWO, lists::lmove),
    entry("blmpop", -5, Waits, OPEN, lists::blmpop),
    entry("blpop", -3, Waits, BUT_LAST, lists::blpop),
    entry("brpop", -3, Waits, BUT_LAST, lists::brpop),
    entry("brpoplpush", 4, Waits, TWO, lists::rpoplpush),
    entry("bzmpop", -5, Waits, OPEN, sorted::bzmpop),
    entry("bzpopmax", -3, Waits, BUT_LAST, sorted::bzpopmax),
    entry("bzpopmin", -3, Waits, BUT_LAST, sorted::bzpopmin),
    entry("copy", -3, Writes, TWO, keys::copy),
    entry("decr", 2, Writes, ONE, strings::decr),
    entry("decrby", 3, Writes, ONE, strings::decrby),
    entry("del", -2, Writes, ALL, keys::del),
    entry("eval", -3, Writes, OPEN, script::eval),
    entry("eval_ro", -3, Writes, OPEN, script::eval_ro),
    entry("exists", -2, Reads, ALL, keys::exists),
    entry("expire", -3, Writes, ONE, keys::expire),
    entry("expireat", -3, Writes, ONE, keys::expireat),
    entry("expiretime", 2, Reads, ONE, keys::expiretime),
    entry("get", 2, Reads, ONE, strings::get),
    entry("getbit", 3, Reads, ONE, strings::getbit),
    entry("getdel", 2, Writes, ONE, strings::getdel),
    entry("getex", -2, Writes, ONE, strings::getex),
    entry("getrange", 4, Reads, ONE, strings::getrange),
    entry("getset", 3, Writes, ONE, strings::getset),
    entry("hdel", -3, Writes, ONE, hashes::hdel),
    entry("hexists", 3, Reads, ONE, hashes::hexists),
    entry("hget", 3, Reads, ONE, hashes::hget),
    entry("hgetall", 2, Reads, ONE, hashes::hgetall),
    entry("hincrby", 4, Writes, ONE, hashes::hincrby),
    entry("hincrbyfloat", 4, Writes, ONE, hashes::hincrbyfloat),
    entry("hkeys", 2, Reads, ONE, hashes::hkeys),
    entry("hlen", 2, Reads, ONE, hashes::hlen),
    entry("hmget", -3, Reads, ONE, hashes::hmget),
    entry("hmset", -4, Writes, ONE, hashes::hmset),
    entry("hrandfield", -2, Reads, ONE, hashes::hrandfield),
    entry("hscan", -3, Reads, ONE, hashes::hscan),
    entry("hset", -4, Writes, ONE, hashes::hset),
    entry("hsetnx", 4, Writes, ONE, hashes::hsetnx),
    entry("hstrlen", 3, Reads, ONE, hashes::hstrlen),
    entry("hvals", 2, Reads, ONE, hashes::hvals),
    entry("incr", 2, Writes, ONE, strings::incr),
    entry("incrby", 3, Writes, ONE, strings::incrby),
    entry("incrbyfloat", 3, Writes, ONE, strings::incrbyfloat),
    entry("lindex", 3, Reads, ONE, lists::lindex),
    entry("linsert", 5, Writes, ONE, lists::linsert),
    entry("llen", 2, Reads, ONE, lists::llen),
    entry("lmove", 5, Writes, TWO, lists::lmove),
    entry("lmpop", -4, Writes, OPEN, lists::lmpop),
    entry("lpop", -2, Writes, ONE, lists::lpop),
    entry("lpos", -3, Reads, ONE, lists::lpos),
    entry("lpush", -3, Writes, ONE, lists::lpush),
    entry("lpushx", -3, Writes, ONE, lists::lpushx),
    entry("lrange", 4, Reads, ONE, lists::lrange),
    entry("lrem", 4, Writes, ONE, lists::lrem),
    entry("lset", 4, Writes, ONE, lists::lset),
    entry("ltrim", 4, Writes, ONE, lists::ltrim),
    entry("memory", -2, Reads, (2, 2, 1), memory::memory),
    entry("mget", -2, Reads, ALL, strings::mget),
    entry("move", 3, Writes, ONE, keys::shift),
    entry("mset", -3, Writes, (1, -1, 2), strings::mset),
    entry("msetnx", -3, Writes, (1, -1, 2), strings::msetnx),
    entry("object", -2, Reads, (2, 2, 1), keys::object),
    entry("persist", 2, Writes, ONE, keys::persist),
    entry("pexpire", -3, Writes, ONE, keys::pexpire),
    entry("pexpireat", -3, Writes, ONE, keys::pexpireat),
    entry("pexpiretime", 2, Reads, ONE, keys::pexpiretime),
    entry("psetex", 4, Writes, ONE, strings::psetex),
    entry("pttl", 2, Reads, ONE, keys::pttl),
    entry("rename", 3, Writes, TWO, keys::rename),
    entry("renamenx", 3, Writes, TWO, keys::renamenx),
    entry("rpop", -2, Writes, ONE, lists::rpop),
    entry("rpoplpush", 3, Writes, TWO, lists::rpoplpush),
    entry("rpush", -3, Writes, ONE, lists::rpush),
    entry("rpushx", -3, Writes, ONE, lists::rpushx),
    entry("sadd", -3, Writes, ONE, sets::sadd),
    entry("scard", 2, Reads, ONE, sets::scard),
    entry("sdiff", -2, Reads, ALL, sets::sdiff),
    entry("sdiffstore", -3, Writes, ALL, sets::sdiffstore),
    entry("set", -3, Writes, ONE, strings::set),
    entry("setbit", 4, Writes, ONE, strings::setbit),
    entry("setex", 4, Writes, ONE, strings::setex),
    entry("setnx", 3, Writes, ONE, strings::setnx),
    entry("setrange", 4, Writes, ONE, strings::setrange),
    entry("sinter", -2, Reads, ALL, sets::sinter),
    entry("sintercard", -3, Reads, OPEN, sets::sintercard),
    entry("sinterstore", -3, Writes, ALL, sets::sinterstore),
    entry("sismember", 3, Reads, ONE, sets::sismember),
    entry("smembers", 2, Reads, ONE, sets::smembers),
    entry("smismember", -3, Reads, ONE, sets::smismember),
    entry("smove", 4, Writes, TWO, sets::smove),
    entry("sort", -2, Writes, ONE, sort::sort),
    entry("sort_ro", -2, Reads, ONE, sort::sort_ro),
    entry("spop", -2, Writes, ONE, sets::spop),
    entry("srandmember", -2, Reads, ONE, sets::srandmember),
    entry("srem", -3, Writes, ONE, sets::srem),
    entry("sscan", -3, Reads, ONE, sets::sscan),
    entry("strlen", 2, Reads, ONE, strings::strlen),
    entry("substr", 4, Reads, ONE, strings::getrange),
    entry("sunion", -2, Reads, ALL, sets::sunion),
    entry("sunionstore", -3, Writes, ALL, sets::sunionstore),
    entry("touch", -2, Reads, ALL, keys::exists),
    entry("ttl", 2, Reads, ONE, keys::ttl),
    entry("type", 2, Reads, ONE, keys::kind),
    entry("unlink", -2, Writes, ALL, keys::del),
    entry("xack", -4, Writes, ONE, groups::xack),
    entry("xadd", -5, Writes, ONE, streams::xadd),
    entry("xautoclaim", -6, Writes, ONE, groups::xautoclaim),
    entry("xclaim", -6, Writes, ONE, groups::xclaim),
    entry("xdel", -3, Writes, ONE, streams::xdel),
    entry("xgroup", -2, Writes, (2, 2, 1), groups::xgroup),
    entry("xinfo", -2, Reads, (2, 2, 1), groups::xinfo),
    entry("xlen", 2, Reads, ONE, streams::xlen),
    entry("xpending", -3, Reads, ONE, groups::xpending),
    entry("xrange", -4, Reads, ONE, streams::xrange),
    entry("xread", -4, Waits, OPEN, streams::xread),
    entry("xreadgroup", -7, Waits, OPEN, groups::xreadgroup),
    entry("xrevrange", -4, Reads, ONE, streams::xrevrange),
    entry("xsetid", -3, Writes, ONE, streams::xsetid),
    entry("xtrim", -4, Writes, ONE, streams::xtrim),
    entry("zadd", -4, Writes, ONE, sorted::zadd),
    entry("zcard", 2, Reads, ONE, sorted::zcard),
    entry("zcount", 4, Reads, ONE, ranges::zcount),
    entry("zdiff", -3, Reads, OPEN, sorted::zdiff),
    entry("zdiffstore", -4, Writes, ONE, sorted::zdiffstore),
    entry("zincrby", 4, Writes, ONE, sorted::zincrby),
    entry("zinter", -3, Reads, OPEN, sorted::zinter),
    entry("zintercard", -3, Reads, OPEN, sorted::zintercard),
    entry("zinterstore", -4, Writes, ONE, sorted::zinterstore),
    entry("zlexcount", 4, Reads, ONE, ranges::zlexcount),
    entry("zmpop", -4, Writes, OPEN, sorted::zmpop),
    entry("zmscore", -3, Reads, ONE, sorted::zmscore),
    entry("zpopmax", -2, Writes, ONE, sorted::zpopmax),
    entry("zpopmin", -2, Writes, ONE, sorted::zpopmin),
    entry("zrandmember", -2, Reads, ONE, sorted::zrandmember),
    entry("zrange", -4, Reads, ONE, ranges::zrange),
    entry("zrangebylex", -4, Reads, ONE, ranges::zrangebylex),
    entry("zrangebyscore", -4, Reads, ONE, ranges::zrangebyscore),
    entry("zrangestore", -5, Writes, TWO, ranges::zrangestore),
    entry("zrank", -3, Reads, ONE, sorted::zrank),
    entry("zrem", -3, Writes, ONE, sorted::zrem),
    entry("zremrangebylex", 4, Writes, ONE, ranges::zremrangebylex),
    entry("zremrangebyrank", 4, Writes, ONE, ranges::zremrangebyrank),
    entry("zremrangebyscore", 4, Writes, ONE, ranges::zremrangebyscore),
    entry("zrevrange", -4, Reads, ONE, ranges::zrevrange),
    entry("zrevrangebylex", -4, Reads, ONE, ranges::zrevrangebylex),
    entry("zrevrangebyscore", -4, Reads, ONE, ranges::zrevrangebyscore),
    entry("zrevrank", -3, Reads, ONE, sorted::zrevrank),
    entry("zscan", -3, Reads, ONE, sorted::zscan),
    entry("zscore", 3, Reads, ONE, sorted::zscore),
    entry("zunion", -3, Reads, OPEN, sorted::zunion),
    entry("zunionstore", -4, Writes, ONE, sorted::zunionstore),
];

/// Looks up a command by name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Entry> {
    let found =
        COMMANDS.binary_search_by(|entry| entry.name.bytes().cmp(name.iter().map(u8::to_ascii_lowercase)));
    found.ok().map(|at| &COMMANDS[at])
}

/// Whether an arity accepts this many words, including the name.
pub(crate) fn takes(arity: i32, count: usize) -> bool {
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    if arity < 0 { count >= -arity } else { count == arity }
}

impl Entry {
    /// Selects the keys from a command's arguments, which exclude its name.
    pub(crate) fn keys_of<'a>(&self, arguments: &'a [Bytes]) -> Vec<&'a Bytes> {
        let (first, last, step) = self.keys;
        if step > 0 {
            let count = arguments.len();
            let last = if last < 0 { count as i64 + 1 + i64::from(last) } else { i64::from(last) };
            let places = (i64::from(first)..=last).step_by(step.unsigned_abs() as usize);
            return places.filter_map(|at| arguments.get(usize::try_from(at - 1).ok()?)).collect();
        }
        // The number of keys precedes them, except in stream reads.
        let numbered = |from: usize| {
            let count =
                arguments.get(from).and_then(|count| std::str::from_utf8(count).ok()?.parse::<usize>().ok());
            arguments.iter().skip(from + 1).take(count.unwrap_or_default()).collect()
        };
        match self.name {
            "xread" | "xreadgroup" => {
                let from = arguments.iter().position(|argument| argument.eq_ignore_ascii_case(b"streams"));
                let streams = from.map_or(&[][..], |from| &arguments[from + 1..]);
                streams[..streams.len() / 2].iter().collect()
            }
            "blmpop" | "bzmpop" | "eval" | "eval_ro" => numbered(1),
            _ => numbered(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found() {
        assert!(COMMANDS.is_sorted_by_key(|entry| entry.name));
        assert_eq!(find(b"GeTSet").map(|entry| entry.name), Some("getset"));
        assert!(find(b"no").is_none() && takes(-3, 4) && !takes(-3, 2) && !takes(2, 3));
        let keys = |line: &str| {
            let words: Vec<Bytes> =
                line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            let keys = find(&words[0]).unwrap().keys_of(&words[1..]).into_iter();
            keys.map(|key| String::from_utf8_lossy(key).into_owned()).collect::<Vec<_>>().join(" ")
        };
        for (line, wanted) in [
            ("get a", "a"),
            ("mset a 1 b 2", "a b"),
            ("blpop a b 0", "a b"),
            ("zunion 2 a b weights 1 2", "a b"),
            ("blmpop 0 1 a left", "a"),
            ("xread count 1 streams a b 0 0", "a b"),
            ("zunion x", ""),
        ] {
            assert_eq!(keys(line), wanted, "{line}");
        }
    }
}
