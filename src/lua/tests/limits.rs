//! Scripts that need too much time, memory or stack. Each stop must leave a working interpreter.

use super::{Client, compiled, expect_errors, on_large_stack};
use crate::{MemoryLimits, Stop};
use std::time::Duration;

const SMALL_STATE: usize = 4 << 20;
/// Defines `t`, which takes 2 KiB of memory and has 8^15 leaves.
const SHARED_TABLES: &str = "local t = ('x'):rep(4000) for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end";

/// Every way to catch the error of `body`.
const CATCHERS: [&str; 8] = [
    "body()",
    "pcall(body)",
    "pcall(pcall, body)",
    "xpcall(body, function() redis.call('echo', 'handled') end)",
    "xpcall(error, body)",
    "coroutine.resume(coroutine.create(body))",
    "pcall(coroutine.wrap(body))",
    "pcall(string.gsub, 'a', 'a', body)",
];

fn expect_stop(client: &mut Client, script: &str, stop: Stop) {
    assert_eq!(client.try_eval(script), Err(stop), "{script}");
    let timeout = std::mem::replace(&mut client.timeout, Duration::from_secs(600));
    assert_eq!(client.eval("return #KEYS"), ":1", "after {script}");
    client.timeout = timeout;
}

fn expect_uncatchable(client: &mut Client, body: &str, stop: Stop, calls: usize) {
    for catcher in CATCHERS {
        client.server.calls.set(0);
        expect_stop(client, &format!("local function body() {body} end {catcher} redis.call('echo', 'after')"), stop);
        assert_eq!(client.server.calls.get(), calls, "{catcher}");
    }
}

#[test]
fn no_script_catches_a_stop() {
    let mut client = Client::with_memory(SMALL_STATE);
    expect_uncatchable(&mut client, "redis.pcall('abort')", Stop::Aborted, 1);
    expect_uncatchable(&mut client, "local s = ('x'):rep(1e8)", Stop::Memory, 0);
    expect_uncatchable(&mut client, "local t while true do t = {t, t, t, t, t, t, t, t} end", Stop::Memory, 0);
    expect_uncatchable(&mut client, &format!("{SHARED_TABLES} cmsgpack.pack(t)"), Stop::Memory, 0);
    client.timeout = Duration::from_millis(2);
    expect_uncatchable(&mut client, "while true do end", Stop::Aborted, 0);
}

/// Without the limit, each of these scripts runs for minutes at least.
#[test]
fn slow_scripts_stop_at_the_deadline() {
    let mut client = Client::with_memory(1 << 30);
    client.timeout = Duration::from_millis(40);
    let long_strings = "local a = ('x'):rep(4e6) local b = a .. 'y'";
    for script in [
        "repeat until false",
        "for i = 1, math.huge do end",
        "while true do pcall(function() while true do end end) end",
        "while true do redis.call('protocol') end",
        "while true do collectgarbage() end",
        "return ('a'):rep(200):find(('a*'):rep(30) .. 'b')",
        "return ('a'):rep(4e6):find('[' .. ('b'):rep(1e6) .. 'a]*')",
        "local s = ('a'):rep(4e6) while true do s:find(('a'):rep(2e6) .. 'b', 1, true) end",
        "load(function() return ' ' end)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^40] = 1})",
        "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end return t",
        "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end cmsgpack.pack(t)",
        &format!("{long_strings} local t = {{}} for i = 1, 3e4 do t[i] = i % 2 == 0 and a or b end table.sort(t)"),
        &format!("{long_strings} local c {}", "c = a < b ".repeat(5000)),
    ] {
        expect_stop(&mut client, script, Stop::Aborted);
    }
}

#[test]
fn memory_outside_the_state_is_limited_too() {
    let mut client = Client::with_memory(SMALL_STATE);
    let many = "local s, t = ('x'):rep(1e5), {} for i = 1, 5000 do t[i] = s end";
    for script in [
        format!("{SHARED_TABLES} cjson.encode(t)"),
        format!("{SHARED_TABLES} return t"),
        format!("{many} redis.pcall('echo', unpack(t))"),
        format!("{many} struct.pack(('s'):rep(#t), unpack(t))"),
        format!("{many} table.concat(t)"),
        r"cmsgpack.unpack('\221\0\15\66\64' .. ('\144'):rep(1e6))".into(),
        "cjson.decode('[' .. ('{},'):rep(3e5))".into(),
        r"redis.pcall('raw', '*300000\r\n' .. (':1\r\n'):rep(3e5))".into(),
        "loadstring((' '):rep(5e5))".into(),
    ] {
        expect_stop(&mut client, &script, Stop::Memory);
    }
    assert_eq!(client.run(&compiled("return 1"), &[&vec![0; SMALL_STATE]]), Err(Stop::Memory));
    assert_eq!(Client::with_memory(0).try_eval("return ('x'):rep(1e6)"), Err(Stop::Memory));
}

#[test]
fn a_reply_has_at_most_reply_max_bytes() {
    let mut client = Client::new();
    client.reply_max = 16;
    assert_eq!(client.eval("return '123456789'"), "$9 123456789");
    expect_stop(&mut client, "return '1234567890'", Stop::ReplyTooLarge);
    expect_stop(&mut client, &format!("{SHARED_TABLES} return t"), Stop::ReplyTooLarge);
}

#[test]
fn deep_recursion_is_an_error() {
    on_large_stack(|| {
        let scripts = [
            "local function f() return 1 + f() end f()",
            "local function f() error(select(2, pcall(f)), 0) end f()",
            "local function f() ('a'):gsub('a', f) end f()",
            "local function f() coroutine.wrap(f)() end f()",
            "local function f() error(select(2, pcall(f)), 0) end coroutine.wrap(f)()",
            "local function f() table.sort({1, 2}, f) end f()",
            "return setmetatable({}, {__index = function(t, key) return t[key] end}).x",
            "return tostring(setmetatable({}, {__tostring = function(t) return tostring(t) end}))",
        ];
        expect_errors(&scripts.map(|script| (script, "stack overflow")));
        expect_errors(&[("('a'):rep(1000):find(('a-'):rep(1000) .. 'b')", "pattern too complex")]);
    });
}

#[test]
fn a_run_releases_its_memory() {
    let mut client = Client::with_memory(64 << 20);
    client.timeout = Duration::from_millis(300);
    for script in
        ["local s = ('x'):rep(2e7)", "KEYS[1] = ('x'):rep(2e7)", "local s = ('x'):rep(2e7) repeat until false"]
    {
        assert_ne!(client.try_eval(script), Err(Stop::Memory));
        assert!(client.interpreter.used_memory() < 2 << 20, "{script}");
    }
}

#[test]
fn cached_scripts_do_not_fill_the_state() {
    let mut client = Client::with_memory(SMALL_STATE);
    for number in 0..300 {
        assert_eq!(client.eval(&format!("local s = '{number:03}{}' return #s:upper()", "x".repeat(19_997))), ":20000");
    }
    assert_eq!(client.eval("return #('x'):rep(1e6)"), ":1000000");
}

#[test]
fn garbage_does_not_fill_the_state() {
    let mut client = Client::with_memory(SMALL_STATE);
    for script in [
        "local s = '' for i = 1, 2000 do s = s .. ('x'):rep(100) end return 1",
        "for i = 1, 100 do local s = ('x'):rep(1e6 + i) end return 1",
        "local s = ('x'):rep(8e5) for i = 1, 50 do s:sub(i):upper() end return 1",
        "local s = ('x'):rep(5e5) for i = 1, 50 do redis.call('echo', i .. s) end return 1",
        "local t = {('x'):rep(5e5)} for i = 1, 30 do t[2] = i cmsgpack.unpack(cmsgpack.pack(t)) end return 1",
        "local s = ('x'):rep(5e5); ('a'):rep(50):gsub('.', function() s = s .. 'y' end) return 1",
        "coroutine.wrap(function() for i = 1, 50 do local s = ('x'):rep(1e6 + i) end end)() return 1",
    ] {
        assert_eq!(client.eval(script), ":1", "{script}");
    }
}

#[test]
fn one_operation_grows_the_state_by_a_bounded_amount() {
    let mut client = Client::with_limits(MemoryLimits { total: 32 << 20, growth: 2 << 20 });
    assert_eq!(client.eval("local t = {} for i = 1, 20 do t[i] = ('x'):rep(1e6 + i) end return #t"), ":20");
    expect_stop(&mut client, "local s = ('x'):rep(3e6)", Stop::Memory);
    expect_stop(&mut client, "local s = 'x' for i = 1, 23 do s = s .. s end", Stop::Memory);
}

#[test]
fn no_collection_frees_a_function_while_it_loads() {
    let script = "setmetatable(KEYS, {__index = function() collectgarbage() end})
        for i = 1, 60 do
          local text = ('x'):rep(2e4) .. i
          local loaded = loadstring('local a, b = KEYS.x, os.x return function() return [[' .. text .. ']] end')
          local garbage = ('y'):rep(2e4) .. i
          assert(loaded()() == text)
        end
        return 1";
    assert_eq!(Client::with_memory(SMALL_STATE).eval(script), ":1");
}
