//! Scripts against an empty database.

use super::*;
use crate::known::{Known, Need};
use client::ClusterTime;
use std::time::Duration;

/// For scripts that end by themselves.
const AMPLE_TIME: Duration = Duration::from_secs(600);

fn run(script: &str, arguments: &[&str]) -> Done {
    run_within(AMPLE_TIME, script, arguments)
}

fn run_within(mut time_left: Duration, script: &str, arguments: &[&str]) -> Done {
    let mut known = Known::default();
    let words = [&[script], arguments].concat();
    let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    loop {
        let mut view = View::new(&known, ClusterTime::exactly(1));
        view.script_time_left = time_left;
        view.commands = crate::table::call;
        match eval(&mut view, &words) {
            Err(Stop::Missing) => {
                time_left = view.script_time_left;
                let needs = view.end().needs;
                assert!(!needs.is_empty());
                // There is nothing yet.
                for need in needs {
                    if let Need::Key(at) = need {
                        known.learn(at, None);
                    }
                }
            }
            done => return done,
        }
    }
}

/// Scripts read what they need, change data, and tell what came of it.
#[test]
fn scripts_run() {
    let text = |text: &str| Ok(Reply::text(text));
    assert_eq!(
        run("redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])", &["1", "k", "v"]),
        text("v")
    );
    assert_eq!(
        run("return {1, 2.9, 'a', false, {ok='fine'}}", &["0"]).map(|reply| match reply {
            Reply::Array(all) => all.len(),
            _ => 0,
        }),
        Ok(5)
    );
    assert_eq!(
        run("return redis.pcall('incr', KEYS[1], 'x')", &["1", "k"]),
        Ok(Reply::Error("ERR Wrong number of args calling Redis command from script".into()))
    );
    assert!(
        matches!(run("redis.call('lpush', 'k', 1) redis.call('get', 'k')", &["0"]), Err(Stop::Refused(why)) if why.starts_with("WRONGTYPE"))
    );
    assert!(matches!(run("while true do end", &["0"]), Err(Stop::Refused(why)) if why.contains("too long")));
    assert!(run("return os", &["0"]) == Ok(Reply::Nothing) && run("x(", &["0"]).is_err());
}

fn assert_fails(result: Done, expected: &str, script: &str) {
    assert!(matches!(&result, Err(Stop::Refused(why)) if why.contains(expected)), "{script}: {result:?}");
}

/// Every way to run without end is stopped: in Lua code, in error handlers, in C functions, and by running again for new keys.
#[test]
fn endless_scripts_are_stopped() {
    for script in [
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "local function f() while true do pcall(f) end end f()",
        "error(setmetatable({}, {__tostring = function() while true do end end}))",
        "return string.find(('a'):rep(99), ('a*'):rep(30) .. 'b')",
        "return ('a'):rep(99):match(('a-'):rep(30) .. 'b')",
        "for _ in ('a'):rep(99):gmatch(('a?'):rep(99) .. 'b') do end",
        "for _ in string.gfind(('a'):rep(99), ('.*'):rep(30) .. 'b') do end",
        "return pcall(string.gsub, ('a'):rep(99), ('.+'):rep(30) .. 'b', '')",
        "return ('a'):rep(1e5):gsub('(b?)', ('%1'):rep(1e5))",
        "return ('a'):rep(1e6):find(('a'):rep(5e5) .. 'b', 1, true)",
        "return ('('):rep(1e6):find('%b()')",
        "while true do string.rep('', 2^31 - 1) end",
        "local s, t = ('a'):rep(1e5), {} for i = 1, 1e4 do t[i] = s end while true do table.sort(t) end",
        "table.insert({}, -2^31, 1)",
        "loadstring('return ' .. ('a or '):rep(3e5) .. 'a')",
        "for i = 1, 1e9 do pcall(redis.call, 'get', i) end",
        "local t = {} for i = 1, 99 do t = {t, t} end return t",
    ] {
        assert_fails(run_within(Duration::from_millis(50), script, &["0"]), "takes too long", script);
    }
}

/// No script overflows the native stack, fills the node's memory, loads bytecode or reads files.
#[test]
fn dangerous_scripts_are_refused() {
    for (script, expected) in [
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("local t = {} for i = 1, 1e5 do t = {t} end return t", "nested too deeply"),
        ("local t = {} t[1] = t return redis.call('set', 'k', t)", "must be strings or integers"),
        ("local t = {} t[1] = t t.err = t error(t)", "Error running script"),
        (
            "local t = setmetatable({}, {__tostring = function(t) error(t) end}) error(t)",
            "Error running script",
        ),
        ("local function f() ('a'):gsub('a', f) end f()", "nested too deeply"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("local function f() return coroutine.wrap(f)() end f()", "stack overflow"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", "pattern too complex"),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("local s, t = ('a'):rep(1e6), {} for i = 1, 99 do t[i] = s end return t", "too large"),
        ("local s, t = ('a'):rep(1e6), {} for i = 1, 99 do t[i] = s end redis.call(unpack(t))", "too large"),
        ("local s = ('a'):rep(1e6) while true do redis.call('set', 'k', s) end", "writes too much"),
        ("return ('a'):rep(1e6):rep(1e3)", "not enough memory"),
        ("assert(loadstring(string.dump(function() end)))", "bytecode is not accepted"),
        ("\x1bLua", "bytecode is not accepted"),
        ("assert(dofile or loadfile or newproxy or getmetatable(''), 'absent')", "absent"),
    ] {
        assert_fails(run(script, &["0"]), expected, script);
    }
}

/// The wrapped functions give the results of plain Lua.
#[test]
fn wrapped_functions_keep_their_results() {
    for body in [
        "return ('key=value'):find('(%w+)=', -9)",
        "return ('a.b'):find('.', 1, true)",
        "return string.match(12345, '3(%d)', '2')",
        "local s = '' for k, v in ('a=1,b=2'):gmatch('(%w)=(%w)') do s = s .. v .. k end return s",
        "return ('abc'):gsub('%w', '%0%0', 2)",
        "return ('a b'):gsub('%w', function(w) return (w:gsub('a', {a = 'x'})) end)",
        "return select(2, pcall(string.gsub, 'a', 'a', function() error({7}) end))[1]",
        "return ('ab'):rep(3), ('ab'):rep(-1), (''):rep(5)",
        "return xpcall(function() error('x', 0) end, function(why) return why .. '!' end)",
        "return xpcall(function() return 1, 2 end, error)",
        "local t = {3, 1, 2} table.sort(t) table.insert(t, 4) table.insert(t, 1, 0) return unpack(t, 2)",
        "local t = {1, 2, 3} return table.remove(t), table.remove(t, 1), #t",
        "local t = {} for i = 1, 11000 do t[i] = i end table.insert(t, 2, 0) return table.remove(t, 3), t[2], t[3], #t",
        "local s = 'return 7' return loadstring('return 6')(), load(function() local p = s s = nil return p end)()",
        "return coroutine.wrap(function() coroutine.yield(5) end)()",
    ] {
        let script = format!(
            "local all = {{(function() {body} end)()}} for i = 1, #all do all[i] = tostring(all[i]) end \
             return table.concat(all, ' ')"
        );
        let plain: String = Lua::new().load(&script).eval().unwrap();
        assert_eq!(run(&script, &["0"]), Ok(Reply::text(plain)), "{body}");
    }
}
