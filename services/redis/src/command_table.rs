//! The table of data commands: their names, arities, keys and handlers.

use crate::error::CommandResult;
use crate::view::TxnView;
use crate::{
    bitfield, consumer_groups, hashes, keys, lists, memory, script, sets, sort, sorted_sets, streams,
    strings, zset_ranges,
};
use bytes::Bytes;

/// Executes a command, given its arguments without its name.
pub(crate) type CommandHandler = fn(&mut TxnView<'_>, &[Bytes]) -> CommandResult;

/// Whether a command reads, writes or blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandAccess {
    Reads,
    Writes,
    /// It writes, and blocks while there is no data.
    Blocks,
}

/// A command's name, signature and handler.
#[derive(Debug)]
pub(crate) struct CommandSpec {
    pub(crate) name: &'static str,
    /// The number of words including the name; if negative, the minimum number.
    pub(crate) arity: i32,
    pub(crate) effect: CommandAccess,
    /// The positions of the keys, where the name is 0: the first, the last (negative counts from the end), and the step.
    pub(crate) keys: (i32, i32, i32),
    pub(crate) run: CommandHandler,
}

const fn spec(
    name: &'static str,
    arity: i32,
    effect: CommandAccess,
    keys: (i32, i32, i32),
    run: CommandHandler,
) -> CommandSpec {
    CommandSpec { name, arity, effect, keys, run }
}

const ONE: (i32, i32, i32) = (1, 1, 1);
const TWO: (i32, i32, i32) = (1, 2, 1);
const ALL: (i32, i32, i32) = (1, -1, 1);
const BUT_LAST: (i32, i32, i32) = (1, -2, 1);
/// The keys' positions depend on the arguments.
const MOVABLE: (i32, i32, i32) = (0, 0, 0);

use CommandAccess::{Blocks, Reads, Writes};

/// Sorted by name.
pub(crate) static COMMANDS: &[CommandSpec] = &[
    spec("append", 3, Writes, ONE, strings::append),
    spec("bitcount", -2, Reads, ONE, strings::bitcount),
    spec("bitfield", -2, Writes, ONE, bitfield::bitfield),
    spec("bitfield_ro", -2, Reads, ONE, bitfield::bitfield_ro),
    spec("bitop", -4, Writes, (2, -1, 1), strings::bitop),
    spec("bitpos", -3, Reads, ONE, strings::bitpos),
    spec("blmove", 6, Blocks, TWO, lists::lmove),
    spec("blmpop", -5, Blocks, MOVABLE, lists::blmpop),
    spec("blpop", -3, Blocks, BUT_LAST, lists::blpop),
    spec("brpop", -3, Blocks, BUT_LAST, lists::brpop),
    spec("brpoplpush", 4, Blocks, TWO, lists::rpoplpush),
    spec("bzmpop", -5, Blocks, MOVABLE, sorted_sets::bzmpop),
    spec("bzpopmax", -3, Blocks, BUT_LAST, sorted_sets::bzpopmax),
    spec("bzpopmin", -3, Blocks, BUT_LAST, sorted_sets::bzpopmin),
    spec("copy", -3, Writes, TWO, keys::copy),
    spec("decr", 2, Writes, ONE, strings::decr),
    spec("decrby", 3, Writes, ONE, strings::decrby),
    spec("del", -2, Writes, ALL, keys::del),
    spec("eval", -3, Writes, MOVABLE, script::eval),
    spec("eval_ro", -3, Writes, MOVABLE, script::eval_ro),
    spec("exists", -2, Reads, ALL, keys::exists),
    spec("expire", -3, Writes, ONE, keys::expire),
    spec("expireat", -3, Writes, ONE, keys::expireat),
    spec("expiretime", 2, Reads, ONE, keys::expiretime),
    spec("get", 2, Reads, ONE, strings::get),
    spec("getbit", 3, Reads, ONE, strings::getbit),
    spec("getdel", 2, Writes, ONE, strings::getdel),
    spec("getex", -2, Writes, ONE, strings::getex),
    spec("getrange", 4, Reads, ONE, strings::getrange),
    spec("getset", 3, Writes, ONE, strings::getset),
    spec("hdel", -3, Writes, ONE, hashes::hdel),
    spec("hexists", 3, Reads, ONE, hashes::hexists),
    spec("hget", 3, Reads, ONE, hashes::hget),
    spec("hgetall", 2, Reads, ONE, hashes::hgetall),
    spec("hincrby", 4, Writes, ONE, hashes::hincrby),
    spec("hincrbyfloat", 4, Writes, ONE, hashes::hincrbyfloat),
    spec("hkeys", 2, Reads, ONE, hashes::hkeys),
    spec("hlen", 2, Reads, ONE, hashes::hlen),
    spec("hmget", -3, Reads, ONE, hashes::hmget),
    spec("hmset", -4, Writes, ONE, hashes::hmset),
    spec("hrandfield", -2, Reads, ONE, hashes::hrandfield),
    spec("hscan", -3, Reads, ONE, hashes::hscan),
    spec("hset", -4, Writes, ONE, hashes::hset),
    spec("hsetnx", 4, Writes, ONE, hashes::hsetnx),
    spec("hstrlen", 3, Reads, ONE, hashes::hstrlen),
    spec("hvals", 2, Reads, ONE, hashes::hvals),
    spec("incr", 2, Writes, ONE, strings::incr),
    spec("incrby", 3, Writes, ONE, strings::incrby),
    spec("incrbyfloat", 3, Writes, ONE, strings::incrbyfloat),
    spec("lindex", 3, Reads, ONE, lists::lindex),
    spec("linsert", 5, Writes, ONE, lists::linsert),
    spec("llen", 2, Reads, ONE, lists::llen),
    spec("lmove", 5, Writes, TWO, lists::lmove),
    spec("lmpop", -4, Writes, MOVABLE, lists::lmpop),
    spec("lpop", -2, Writes, ONE, lists::lpop),
    spec("lpos", -3, Reads, ONE, lists::lpos),
    spec("lpush", -3, Writes, ONE, lists::lpush),
    spec("lpushx", -3, Writes, ONE, lists::lpushx),
    spec("lrange", 4, Reads, ONE, lists::lrange),
    spec("lrem", 4, Writes, ONE, lists::lrem),
    spec("lset", 4, Writes, ONE, lists::lset),
    spec("ltrim", 4, Writes, ONE, lists::ltrim),
    spec("memory", -2, Reads, (2, 2, 1), memory::memory),
    spec("mget", -2, Reads, ALL, strings::mget),
    spec("move", 3, Writes, ONE, keys::move_command),
    spec("mset", -3, Writes, (1, -1, 2), strings::mset),
    spec("msetnx", -3, Writes, (1, -1, 2), strings::msetnx),
    spec("object", -2, Reads, (2, 2, 1), keys::object),
    spec("persist", 2, Writes, ONE, keys::persist),
    spec("pexpire", -3, Writes, ONE, keys::pexpire),
    spec("pexpireat", -3, Writes, ONE, keys::pexpireat),
    spec("pexpiretime", 2, Reads, ONE, keys::pexpiretime),
    spec("psetex", 4, Writes, ONE, strings::psetex),
    spec("pttl", 2, Reads, ONE, keys::pttl),
    spec("rename", 3, Writes, TWO, keys::rename),
    spec("renamenx", 3, Writes, TWO, keys::renamenx),
    spec("rpop", -2, Writes, ONE, lists::rpop),
    spec("rpoplpush", 3, Writes, TWO, lists::rpoplpush),
    spec("rpush", -3, Writes, ONE, lists::rpush),
    spec("rpushx", -3, Writes, ONE, lists::rpushx),
    spec("sadd", -3, Writes, ONE, sets::sadd),
    spec("scard", 2, Reads, ONE, sets::scard),
    spec("sdiff", -2, Reads, ALL, sets::sdiff),
    spec("sdiffstore", -3, Writes, ALL, sets::sdiffstore),
    spec("set", -3, Writes, ONE, strings::set),
    spec("setbit", 4, Writes, ONE, strings::setbit),
    spec("setex", 4, Writes, ONE, strings::setex),
    spec("setnx", 3, Writes, ONE, strings::setnx),
    spec("setrange", 4, Writes, ONE, strings::setrange),
    spec("sinter", -2, Reads, ALL, sets::sinter),
    spec("sintercard", -3, Reads, MOVABLE, sets::sintercard),
    spec("sinterstore", -3, Writes, ALL, sets::sinterstore),
    spec("sismember", 3, Reads, ONE, sets::sismember),
    spec("smembers", 2, Reads, ONE, sets::smembers),
    spec("smismember", -3, Reads, ONE, sets::smismember),
    spec("smove", 4, Writes, TWO, sets::smove),
    spec("sort", -2, Writes, ONE, sort::sort),
    spec("sort_ro", -2, Reads, ONE, sort::sort_ro),
    spec("spop", -2, Writes, ONE, sets::spop),
    spec("srandmember", -2, Reads, ONE, sets::srandmember),
    spec("srem", -3, Writes, ONE, sets::srem),
    spec("sscan", -3, Reads, ONE, sets::sscan),
    spec("strlen", 2, Reads, ONE, strings::strlen),
    spec("substr", 4, Reads, ONE, strings::getrange),
    spec("sunion", -2, Reads, ALL, sets::sunion),
    spec("sunionstore", -3, Writes, ALL, sets::sunionstore),
    spec("touch", -2, Reads, ALL, keys::exists),
    spec("ttl", 2, Reads, ONE, keys::ttl),
    spec("type", 2, Reads, ONE, keys::type_command),
    spec("unlink", -2, Writes, ALL, keys::del),
    spec("xack", -4, Writes, ONE, consumer_groups::xack),
    spec("xadd", -5, Writes, ONE, streams::xadd),
    spec("xautoclaim", -6, Writes, ONE, consumer_groups::xautoclaim),
    spec("xclaim", -6, Writes, ONE, consumer_groups::xclaim),
    spec("xdel", -3, Writes, ONE, streams::xdel),
    spec("xgroup", -2, Writes, (2, 2, 1), consumer_groups::xgroup),
    spec("xinfo", -2, Reads, (2, 2, 1), consumer_groups::xinfo),
    spec("xlen", 2, Reads, ONE, streams::xlen),
    spec("xpending", -3, Reads, ONE, consumer_groups::xpending),
    spec("xrange", -4, Reads, ONE, streams::xrange),
    spec("xread", -4, Blocks, MOVABLE, streams::xread),
    spec("xreadgroup", -7, Blocks, MOVABLE, consumer_groups::xreadgroup),
    spec("xrevrange", -4, Reads, ONE, streams::xrevrange),
    spec("xsetid", -3, Writes, ONE, streams::xsetid),
    spec("xtrim", -4, Writes, ONE, streams::xtrim),
    spec("zadd", -4, Writes, ONE, sorted_sets::zadd),
    spec("zcard", 2, Reads, ONE, sorted_sets::zcard),
    spec("zcount", 4, Reads, ONE, zset_ranges::zcount),
    spec("zdiff", -3, Reads, MOVABLE, sorted_sets::zdiff),
    spec("zdiffstore", -4, Writes, ONE, sorted_sets::zdiffstore),
    spec("zincrby", 4, Writes, ONE, sorted_sets::zincrby),
    spec("zinter", -3, Reads, MOVABLE, sorted_sets::zinter),
    spec("zintercard", -3, Reads, MOVABLE, sorted_sets::zintercard),
    spec("zinterstore", -4, Writes, ONE, sorted_sets::zinterstore),
    spec("zlexcount", 4, Reads, ONE, zset_ranges::zlexcount),
    spec("zmpop", -4, Writes, MOVABLE, sorted_sets::zmpop),
    spec("zmscore", -3, Reads, ONE, sorted_sets::zmscore),
    spec("zpopmax", -2, Writes, ONE, sorted_sets::zpopmax),
    spec("zpopmin", -2, Writes, ONE, sorted_sets::zpopmin),
    spec("zrandmember", -2, Reads, ONE, sorted_sets::zrandmember),
    spec("zrange", -4, Reads, ONE, zset_ranges::zrange),
    spec("zrangebylex", -4, Reads, ONE, zset_ranges::zrangebylex),
    spec("zrangebyscore", -4, Reads, ONE, zset_ranges::zrangebyscore),
    spec("zrangestore", -5, Writes, TWO, zset_ranges::zrangestore),
    spec("zrank", -3, Reads, ONE, sorted_sets::zrank),
    spec("zrem", -3, Writes, ONE, sorted_sets::zrem),
    spec("zremrangebylex", 4, Writes, ONE, zset_ranges::zremrangebylex),
    spec("zremrangebyrank", 4, Writes, ONE, zset_ranges::zremrangebyrank),
    spec("zremrangebyscore", 4, Writes, ONE, zset_ranges::zremrangebyscore),
    spec("zrevrange", -4, Reads, ONE, zset_ranges::zrevrange),
    spec("zrevrangebylex", -4, Reads, ONE, zset_ranges::zrevrangebylex),
    spec("zrevrangebyscore", -4, Reads, ONE, zset_ranges::zrevrangebyscore),
    spec("zrevrank", -3, Reads, ONE, sorted_sets::zrevrank),
    spec("zscan", -3, Reads, ONE, sorted_sets::zscan),
    spec("zscore", 3, Reads, ONE, sorted_sets::zscore),
    spec("zunion", -3, Reads, MOVABLE, sorted_sets::zunion),
    spec("zunionstore", -4, Writes, ONE, sorted_sets::zunionstore),
];

/// Looks up a command by name, ignoring case.
pub(crate) fn find_command(name: &[u8]) -> Option<&'static CommandSpec> {
    let found =
        COMMANDS.binary_search_by(|entry| entry.name.bytes().cmp(name.iter().map(u8::to_ascii_lowercase)));
    found.ok().map(|at| &COMMANDS[at])
}

/// Whether an arity accepts this many words, including the name.
pub(crate) fn matches_arity(arity: i32, count: usize) -> bool {
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    if arity < 0 { count >= -arity } else { count == arity }
}

impl CommandSpec {
    /// Selects the keys from a command's arguments, which exclude its name.
    pub(crate) fn key_arguments<'a>(&self, arguments: &'a [Bytes]) -> Vec<&'a Bytes> {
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
        assert_eq!(find_command(b"GeTSet").map(|entry| entry.name), Some("getset"));
        assert!(
            find_command(b"no").is_none()
                && matches_arity(-3, 4)
                && !matches_arity(-3, 2)
                && !matches_arity(2, 3)
        );
        let keys = |line: &str| {
            let words: Vec<Bytes> =
                line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            let keys = find_command(&words[0]).unwrap().key_arguments(&words[1..]).into_iter();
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
