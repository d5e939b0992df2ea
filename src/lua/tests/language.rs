//! Scripts are Lua 5.1: its syntax, its number formats and its error texts.

use super::{Client, compiled, expect_errors, expect_values, on_large_stack};
use crate::{Script, TEXT_BYTES_MAX, sha1_hex};

fn compile_error(text: impl AsRef<[u8]>) -> String {
    let error = Script::compile(text.as_ref()).expect_err("the script is invalid");
    error.replace("ERR Error compiling script (new function): user_script:", "")
}

#[test]
fn a_script_is_named_by_its_sha1_and_can_be_shared() {
    fn shared(script: Script) -> impl Send + Sync {
        script
    }
    let script = compiled("return 'loaded'");
    assert_eq!(script.sha1(), "b534286061d4b9e4026607613b95c06c06015ae8");
    assert_eq!(sha1_hex(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
    assert!(compiled(&format!("return '{}'", "x".repeat(5000))).bytes() > script.bytes() + 4900);
    drop(shared(script));
}

#[test]
fn a_shebang_sets_flags_and_counts_as_a_line() {
    let flags = |text| (compiled(text).flags().has_shebang, compiled(text).flags().no_writes);
    assert_eq!(flags("return 1"), (false, false));
    assert_eq!(flags("#!lua flags=\nreturn 1"), (true, false));
    assert_eq!(flags("#!lua flags=allow-oom,no-writes\r\nreturn 1"), (true, true));
    assert_eq!(Client::new().eval("#!lua\nerror('x')"), "-ERR user_script:2: x script: SHA, on @user_script:2.");
    assert_eq!(compile_error("#!lua"), "ERR Invalid script shebang");
    assert_eq!(compile_error("#!js\n"), "ERR Unexpected engine in script shebang: #!js");
    assert_eq!(compile_error("#!lua a=b\n"), "ERR Unknown lua shebang option: a=b");
    assert_eq!(compile_error("#!lua flags=fast\n"), "ERR Unexpected flag in script shebang: fast");
}

#[test]
fn syntax_errors_have_the_words_of_lua_5_1() {
    for (text, error) in [
        ("return +", "1: unexpected symbol near '+'"),
        ("if x then\n\nreturn 1", "3: 'end' expected (to close 'if' at line 1) near '<eof>'"),
        ("return 'a\nb'", "1: unfinished string near ''a'"),
        ("return [[a", "1: unfinished long string near '<eof>'"),
        ("break", "1: no loop to break near '<eof>'"),
        ("local f = tostring\n(1)", "2: ambiguous syntax (function call x new statement) near '('"),
        ("local function f() return ... end", "1: cannot use '...' outside a vararg function near '...'"),
        // These are valid Luau.
        ("local x = 1 x += 1", "1: '=' expected near '+'"),
        ("local x: number", "1: unexpected symbol near ':'"),
        ("return `a`", "1: unexpected symbol near '`'"),
        ("return 1_000", "1: malformed number near '1_000'"),
        ("for i = 1, 2 do continue end", "1: '=' expected near 'end'"),
    ] {
        assert_eq!(compile_error(text), error);
    }
}

#[test]
fn bytecode_and_long_texts_are_refused() {
    assert_eq!(compile_error(b"\x1bLuaQ\0\x01"), "1: bytecode is not allowed; send the source text");
    assert!(compile_error(&compiled("return 1").bytecode).starts_with("1: unexpected symbol near 'char("));
    assert!(compile_error(vec![b' '; TEXT_BYTES_MAX + 1]).starts_with("ERR Script is too long"));
    assert!(Script::compile(&vec![b' '; TEXT_BYTES_MAX]).is_ok());
}

#[test]
fn deeply_nested_source_is_refused() {
    on_large_stack(|| {
        for opening in ["(", "{", "not ", "f(", "a[", "'a'..", "2^", "function() return "] {
            let error = compile_error(format!("return {}", opening.repeat(20_000)));
            assert_eq!(error, "1: chunk has too many syntax levels", "{opening}");
        }
        assert_eq!(compile_error("do ".repeat(20_000)), "1: chunk has too many syntax levels");
        for link in ["+a", ".a", "()", " and a", ":a()", "[a]", "<a", "{}"] {
            let chains =
                |count, length| format!("return {}a{}", "(".repeat(count), (link.repeat(length) + ")").repeat(count));
            assert_eq!(compile_error(chains(1, 5000)), "1: chunk has too many syntax levels", "{link}");
            assert_eq!(compile_error(chains(150, 800)), "1: chunk has too many syntax levels", "{link}");
            // The highest tree that passes must fit the stack. Luau may still lack the registers for it.
            let outcome = Script::compile(chains(4, 220).as_bytes());
            assert!(outcome.as_ref().err().is_none_or(|error| error.contains("registers")), "{link}: {outcome:?}");
        }
        let branches = |count, length| {
            format!("if a then {}else ", "elseif a then ".repeat(length)).repeat(count) + &"end ".repeat(count)
        };
        assert_eq!(compile_error(branches(50, 800)), "1: chunk has too many syntax levels");
        compiled(&branches(2, 440));
        assert_eq!(compile_error("local a = a ".repeat(50_000)), "1: more than 500 local variables near 'a'");
        compiled(&"do local a, b = a end ".repeat(600));
        compiled(&"a.b.c(1 + 2) ".repeat(2000));
        assert_eq!(Client::new().eval(&format!("return {}1{}", "(".repeat(190), ")".repeat(190))), ":1");
    });
}

#[test]
fn source_means_what_it_means_in_lua_5_1() {
    expect_values(&[
        (r#"'\x41\z\u{41}\65\0651\.\'\"'"#, r#"x41zu{41}AA1.'""#),
        ("#[[\na\r\nb]], [==[]]]==], #'a\\\nb'", "3 ]] 3"),
        ("0x10, .5e1, 5., 3e+1, 1e999", "16 5 5 30 inf"),
        ("2^3^2, -2^2, 1 ..2+3 ..4, - -1, #'ab'+1", "512 -4 154 1 3"),
        ("(function(...) return arg.n, arg[2] end)('a', 'b')", "2 b"),
        ("(function(a, ...) return (function() return #arg end)() end)(1, 2, 3)", "2"),
        ("(function(...) return ... .. '!', arg end)('a', 'b')", "a! nil"),
        ("(function() local continue, type = tostring, 1 continue() type = 2 return type end)()", "2"),
        ("loadstring('return 1 + ...')(2), loadstring('return KEYS[1]')()", "3 key"),
        ("loadstring('return +', '=name')", "nil name:1: unexpected symbol near '+'"),
        ("load(coroutine.wrap(function() coroutine.yield('return ') coroutine.yield('4') end))()", "4"),
    ]);
}

#[test]
fn checkpoints_change_no_value() {
    let mut client = Client::new();
    for padding in 0..70 {
        let script = format!(
            "local function two() return 1, 2 end {} return {{#{{two(), two(),}}, select('#', two(), two()), 2 - 1}}",
            "two() ".repeat(padding)
        );
        assert_eq!(client.eval(&script), "*3 :3 :3 :1");
    }
}

#[test]
fn numbers_become_text_with_14_digits() {
    expect_values(&[
        ("0.1 + 0.2, 1e15, 99999999999999, 1e-5, 2^53", "0.3 1e+15 99999999999999 1e-05 9.007199254741e+15"),
        ("1/3 .. '|' .. 1e14 .. '|' .. 7", "0.33333333333333|1e+14|7"),
        ("table.concat({0.1 + 0.2, 2, 'a'}, ',')", "0.3,2,a"),
        ("string.format('%s %d%% %.17g %s', 0.1 + 0.2, 3.0, 0.1, 12)", "0.3 3% 0.10000000000000001 12"),
        ("('a'):gsub('a', 0.1 + 0.2)", "0.3 1"),
    ]);
}

#[test]
fn the_standard_library_is_that_of_lua_5_1() {
    expect_values(&[
        ("_VERSION, math.mod(7, 3), string.gfind('a b', '%a')(), table.getn({1, 2})", "Lua 5.1 1 a 2"),
        ("('abc'):gsub('b', '%.%%%0')", "a.%bc 1"),
        ("('abc'):find('', 10)", "4 3"),
        ("(('a'):rep(50000) .. 'b.c'):find('b.c', -5, true)", "50001 50003"),
        ("(('a'):rep(50000) .. 'b'):find('ab', -1)", "nil"),
        ("(('a'):rep(50000) .. 'b'):find('[b-c]')", "50001 50001"),
        ("(function(t) table.sort(t) return unpack(t) end)({3, 1, 2})", "1 2 3"),
        ("(function(t) table.sort(t, function(a, b) return a > b end) return unpack(t) end)({3, 1, 2})", "3 2 1"),
        ("select('#', unpack({}, 1, 7997)), (pcall(unpack, {}, 1, 7998))", "7997 false"),
        ("(function() math.randomseed(10) return math.random(), math.random(100) end)()", "0.87885112309775 80"),
        ("xpcall(function() error('a', 0) end, function(e) return e .. 'b' end)", "false ab"),
        ("xpcall(error, error)", "false error in error handling"),
        ("coroutine.wrap(function(a) return redis.call('echo', a) end)('x')", "x"),
        ("coroutine.resume(coroutine.create(function() error('x', 0) end))", "false x"),
        ("collectgarbage(), collectgarbage('count') > 0, type(os.clock())", "0 true number"),
    ]);
    let unpack = |count| format!("local t = {{}} for i = 1, {count} do t[i] = i end return select('#', unpack(t))");
    assert_eq!(Client::new().eval(&unpack(7999)), ":7999");
    expect_errors(&[(&unpack(8000), "user_script:1: too many results to unpack")]);
}

#[test]
fn an_uncaught_error_names_the_script_and_its_line() {
    Client::new().expect_replies(&[
        ("\nerror('a\\nb')", "-ERR user_script:2: a b script: SHA, on @user_script:2."),
        ("\n\nredis.call('fail')", "-WRONGTYPE bad key script: SHA, on @user_script:3."),
        ("error({err = 'MINE text'})", "-MINE text script: SHA, on @user_script:1."),
        ("error({})", "-ERR unknown error script: SHA, on @user_script:1."),
        ("error()", "-ERR nil script: SHA, on @user_script:1."),
        (
            "\ncjson.decode('')",
            "-ERR user_script:2: Expected value but found T_END at character 1 script: SHA, on @user_script:2.",
        ),
    ]);
    expect_errors(&[
        ("return KEYS[2].x", "attempt to index a nil value"),
        ("return 1 + nil", "attempt to perform arithmetic on a nil value"),
        ("return 'a' .. {}", "attempt to concatenate a table value"),
        ("return 1 < nil", "attempt to compare number with nil"),
        ("table.sort({{}, {}})", "-ERR attempt to compare two table values"),
        ("return string.rep()", "bad argument #1 to 'rep' (string expected, got no value)"),
        ("return os.time()", "attempt to call field 'time' (a nil value)"),
    ]);
}
