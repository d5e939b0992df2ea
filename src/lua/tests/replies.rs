//! Conversions between RESP and Lua in both directions, and the library `redis`.

use super::{Client, expect_errors, expect_values, on_large_stack};

#[test]
fn results_become_replies_in_the_protocol_of_the_client() {
    let cases = [
        ("return", "$-1", "_"),
        (
            "return {-1.9, 1e30, 'a', true, false, {}}",
            "*6 :-1 :-9223372036854775808 $1 a :1 $-1 *0",
            "*6 :-1 :-9223372036854775808 $1 a :1 _ *0",
        ),
        ("return {1, nil, 3, 4, 5, 6, 7, 8, 9, 10}", "*1 :1", "*1 :1"),
        ("redis.setresp(3) return {true, false}", "*2 :1 :0", "*2 #t #f"),
        ("return {{ok = 'a\\r\\nb'}, {err = 'X y\\n'}}", "*2 +a  b -X y", "*2 +a  b -X y"),
        ("return {double = 3.5}", "$3 3.5", ",3.5"),
        ("return {big_number = '1\\r\\n2'}", "$4 1  2", "(1  2"),
        ("return {verbatim_string = {format = 'md', string = 'hi'}}", "$2 hi", "=6 md :hi"),
        ("return {map = {a = 1}}", "*2 $1 a :1", "%1 $1 a :1"),
        ("return {set = {a = 1}}", "*1 $1 a", "~1 $1 a"),
        ("return {7, err = 1, double = 'x'}", "*1 :7", "*1 :7"),
        ("return setmetatable({}, {__index = function() error('x') end})", "*0", "*0"),
    ];
    let mut client = Client::new();
    for (script, resp2, resp3) in cases {
        for (is_resp3, reply) in [(false, resp2), (true, resp3)] {
            client.resp3 = is_resp3;
            assert_eq!(client.eval(script), reply, "{script}");
        }
    }
}

#[test]
fn replies_of_commands_become_lua_values() {
    expect_values(&[
        (r"redis.call('raw', ':-5\r\n'), redis.call('raw', '+OK\r\n').ok", "-5 OK"),
        (r"redis.call('raw', '$-1\r\n'), redis.call('raw', '*-1\r\n'), redis.call('raw', '_\r\n')", "false false nil"),
        (r"unpack(redis.call('raw', '*3\r\n$1\r\na\r\n$-1\r\n#t\r\n'))", "a false true"),
        (r"redis.call('raw', '%1\r\n$1\r\na\r\n,1.5\r\n').map.a.double", "1.5"),
        (r"redis.call('raw', '~1\r\n:7\r\n').set[7], redis.call('raw', '(12\r\n').big_number", "true 12"),
        (r"redis.call('raw', '=6\r\ntxt:hi\r\n').verbatim_string.string", "hi"),
        (r"redis.call('raw', '|1\r\n:1\r\n:2\r\n:3\r\n')", "3"),
        (r"redis.call('raw', '*1\r\n-X y\r\n')[1].err", "X y"),
        ("redis.pcall('fail').err, pcall(redis.call, 'fail')", "WRONGTYPE bad key false WRONGTYPE bad key"),
        (r"redis.pcall('raw', '*99999999999\r\n').err", "ERR The command's reply is not valid RESP"),
        ("redis.call('protocol'), redis.setresp(3), server.call('protocol')", "2 nil 3"),
    ]);
}

#[test]
fn numbers_in_commands_keep_their_value() {
    let echo = |number| format!("redis.call('echo', {number})");
    expect_values(&[
        (&echo("2^53 - 1"), "9007199254740991"),
        (&echo("1e17"), "100000000000000000"),
        (&echo("0.1"), "0.1"),
        (&echo("1798279593.123456"), "1798279593.123456"),
        (&echo("1e21"), "1e+21"),
        (&echo("1.5e-7"), "1.5e-7"),
        (&echo("-math.huge"), "-inf"),
    ]);
}

#[test]
fn the_library_redis_checks_its_arguments() {
    expect_values(&[
        ("redis.error_reply('word').err, redis.error_reply('-MY text').err", "ERR word MY text"),
        ("redis.status_reply('a').ok, redis.status_reply(1).err", "a ERR wrong number or type of arguments"),
        ("redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("redis.acl_check_cmd('get', 'mine'), redis.acl_check_cmd('get', 'yours')", "true false"),
        ("redis.replicate_commands(), redis.breakpoint(), redis.REDIS_VERSION", "true false 7.4.0"),
        ("redis.log(redis.LOG_NOTICE, 'a'), redis.set_repl(redis.REPL_ALL), redis.debug(), 1", "nil nil nil 1"),
        ("redis.pcall('echo', true).err", "ERR Command arguments must be strings or integers"),
    ]);
    expect_errors(&[
        ("redis.call()", "at least one argument"),
        ("redis.call('echo', nil)", "Command arguments must be strings or integers"),
        ("redis.acl_check_cmd('unknown')", "Invalid command passed to server.acl_check_cmd()"),
        ("redis.sha1hex()", "wrong number of arguments"),
        ("redis.setresp(4)", "RESP version must be 2 or 3."),
        ("redis.set_repl(12345)", "Invalid replication flags"),
        ("redis.log(9, 'a')", "Invalid log level."),
    ]);
}

#[test]
fn deeply_nested_replies_end_with_an_error() {
    on_large_stack(|| {
        for script in ["local a = {} a[1] = a return a", "local a = {map = {}} a.map[1] = a return a"] {
            assert!(Client::new().eval(script).ends_with(" -ERR reached lua stack limit"), "{script}");
        }
        expect_errors(&[(r"redis.call('raw', ('*1\r\n'):rep(100000))", "reached lua stack limit")]);
    });
}
