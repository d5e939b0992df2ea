//! A script reaches nothing outside its globals, and leaves nothing for the next script.

use super::{Client, compiled, expect_errors};

#[test]
fn the_globals_are_those_of_redis() {
    let names = "local names = {} for name in pairs(_G) do names[#names + 1] = name end table.sort(names)
                 return {ok = table.concat(names, ' ')}";
    assert_eq!(
        Client::new().eval(names),
        "+ARGV KEYS _G _VERSION __checkpoint __operand __varargs assert bit cjson cmsgpack collectgarbage coroutine \
         error gcinfo getmetatable ipairs load loadstring math next os pairs pcall rawequal rawget rawset redis select \
         server setmetatable string struct table tonumber tostring type unpack xpcall"
    );
}

/// Luau binds globals at load time and compiles builtins to instructions, so a missing entry in `_G` proves nothing.
#[test]
fn no_function_of_luau_is_reachable_by_its_name() {
    let missing_globals = "require('x') getfenv(0) setfenv(1,{}) newproxy() print(1) dofile('x') loadfile('x') \
        io.read() debug.traceback() typeof(1) rawlen({}) bit32.band(1,1) vector.create(1,2,3) buffer.len(1) \
        utf8.len('')";
    let missing_fields = "os.date() math.clamp(1,2,3) math.round(1) math.sign(1) math.lerp(1,2,3) math.isnan(1) \
        table.unpack({1}) table.freeze({}) table.create(1) string.pack('') coroutine.close()";
    let mut client = Client::new();
    for (calls, error) in [(missing_globals, "nonexistent global variable"), (missing_fields, "attempt to call")] {
        for call in calls.split(' ') {
            let direct = format!("return {call}");
            let loaded = format!("return coroutine.wrap(function() return loadstring([[{direct}]])() end)()");
            for script in [direct, loaded] {
                assert!(client.eval(&script).contains(error), "{script}");
            }
        }
    }
}

#[test]
fn every_table_that_outlasts_a_run_is_read_only() {
    let script = "local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(value)
          if type(value) ~= 'table' or seen[value] then return end
          seen[value], count = true, count + 1
          assert(not pcall(rawset, value, 'planted', 1) and not pcall(setmetatable, value, nil))
          visit(getmetatable(value))
          for _, field in pairs(value) do visit(field) end
        end
        visit(_G) visit(getmetatable(''))
        assert(not getmetatable(cjson.null) and not getmetatable(pcall) and not getmetatable(1))
        return count";
    assert_eq!(Client::new().eval(script), ":15");
    let attempts =
        ["a = 1", "function f() end", "KEYS = {}", "redis.call = 1", "table.insert(redis, 1)", "loadstring('a = 1')()"];
    expect_errors(&attempts.map(|script| (script, "Attempt to modify a readonly table")));
}

#[test]
fn loadstring_takes_no_bytecode() {
    let mut client = Client::new();
    let script = compiled("return loadstring(ARGV[1]) == nil");
    for bytecode in [&compiled("return 1").bytecode[..], b"\x1bLuaQ"] {
        assert_eq!(client.run(&script, &[bytecode]).unwrap(), ":1\r\n");
    }
}

#[test]
fn settings_end_with_the_run() {
    let mut client = Client::new();
    client.eval("redis.setresp(3) cjson.encode_max_depth(1) cjson.new().encode_max_depth(2) KEYS[1] = 'changed'");
    let script = "return {redis.call('protocol'), cjson.encode_max_depth(), cjson.new().encode_max_depth(), KEYS[1]}";
    assert_eq!(client.eval(script), "*4 :2 :1000 :1000 $3 key");
    let mut after_seed = || {
        client.eval("math.randomseed(1)");
        client.eval("return {math.random(2^30), math.random(2^30)}")
    };
    assert_ne!(after_seed(), after_seed());
}

#[test]
fn a_cached_script_sees_the_arguments_of_its_own_run() {
    let mut client = Client::new();
    client.run(&compiled("return 1"), &[b"earlier"]).unwrap();
    let script = compiled("local loaded = loadstring('return ARGV[1]') return ARGV[1] .. _G.ARGV[1] .. loaded()");
    assert_eq!(client.run(&script, &[b"a"]).unwrap(), "$3\r\naaa\r\n");
    assert_eq!(client.run(&script, &[b"b"]).unwrap(), "$3\r\nbbb\r\n");
}
