//! Libraries of `FUNCTION LOAD`, and calls of their functions.

use super::Client;
use crate::{Function, Library, Stop};
use std::time::Duration;

fn library(code: &str) -> Result<Library, String> {
    Library::compile(format!("#!lua name=lib\n{code}").as_bytes())
}

fn call(client: &mut Client, library: &Library, function: &'static str) -> Result<String, Stop> {
    client.function = Some(function);
    let reply = client.run(&library.script, &[b"argument"]);
    client.function = None;
    Ok(String::from_utf8_lossy(&reply?).replace("\r\n", " ").trim_end().to_owned())
}

#[test]
fn a_library_lists_its_functions() {
    let library = library(
        "redis.register_function('Plain', function() end)
         server.register_function{function_name = 'named', callback = function() end, description = 'what',
           flags = {'allow-stale', 'NO-WRITES'}}",
    );
    let plain = Function { name: "Plain".into(), description: None, flags: vec![] };
    let flags = vec!["no-writes".into(), "allow-stale".into()];
    let named = Function { name: "named".into(), description: Some("what".into()), flags };
    assert_eq!(library.unwrap().functions, [plain, named]);
}

#[test]
fn a_function_gets_its_arguments_and_nothing_of_an_earlier_call() {
    let library = library(
        "local calls = 0
         redis.register_function('Echo', function(keys, arguments)
           calls = calls + 1
           return redis.call('echo', keys[1] .. arguments[1] .. calls)
         end)
         redis.register_function('globals', function() return KEYS end)
         redis.register_function('late', function() redis.register_function('a', type) end)",
    );
    let (library, mut client) = (library.unwrap(), Client::new());
    for _ in 0..2 {
        assert_eq!(call(&mut client, &library, "ECHO").unwrap(), "$12 keyargument1");
        assert_eq!(client.eval("return {#KEYS, redis.register_function == nil}"), "*2 :1 :1");
        assert_eq!(
            call(&mut client, &library, "globals").unwrap(),
            "-ERR user_function:7: Script attempted to access nonexistent global variable 'KEYS' script: globals, on \
             @user_function:7."
        );
    }
    assert!(call(&mut client, &library, "late").unwrap().contains("call field 'register_function' (a nil value)"));
}

#[test]
fn a_stop_in_the_top_level_leaves_a_working_interpreter() {
    let library = library("for i = 1, 2e4 do end redis.register_function('f', function() return 1 end)").unwrap();
    let mut client = Client::new();
    client.timeout = Duration::ZERO;
    assert_eq!(call(&mut client, &library, "f"), Err(Stop::Aborted));
    client.timeout = Duration::from_secs(600);
    assert_eq!(client.eval("return redis.register_function == nil and redis.call('protocol')"), ":2");
}

#[test]
fn a_bad_library_gets_an_error_that_says_why() {
    for (code, why) in [
        ("return 1", "No functions registered"),
        ("bad code", "Error compiling function: user_function:2:"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("local s = ('x'):rep(1e8)", "needs more than 16 MiB"),
        ("redis.call('echo', 1)", "nonexistent global variable 'call'"),
        ("redis.register_function('a b', type)", "can only contain letters"),
        ("redis.register_function('f', type) redis.register_function('F', type)", "already exists in the library"),
        ("redis.register_function('f', 1)", "must be a function"),
        ("redis.register_function{function_name = 'f'}", "must get a callback"),
        ("redis.register_function{function_name = 'f', callback = type, flags = {'x'}}", "unknown flag"),
    ] {
        let error = library(code).unwrap_err();
        assert!(error.starts_with("ERR ") && error.contains(why), "{code}: {error}");
    }
    for (line, why) in [
        ("return 1", "Missing library metadata"),
        ("#!lua", "name was not given"),
        ("#!js name=a", "Engine 'js' not found"),
        ("#!lua name=a name=b", "multiple times"),
        ("#!lua name=a-b", "can only contain letters"),
        ("#!lua name=a flags=no-writes", "Invalid metadata value given: flags=no-writes"),
    ] {
        let error = Library::compile(format!("{line}\nredis.register_function('f', type)").as_bytes()).unwrap_err();
        assert!(error.contains(why), "{line}: {error}");
    }
}
