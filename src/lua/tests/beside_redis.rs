//! Runs the same scripts here and on `redis-server`. Each difference must be one that `docs/reference/lua.md` lists.

use super::{Client, bulk, compiled};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const GENERATED_CALLS: &str = include_str!("generated_calls.lua");

struct Redis {
    process: Child,
    socket: PathBuf,
}

impl Redis {
    fn start(test: &str) -> Option<Self> {
        let socket = std::env::temp_dir().join(format!("meshwork-lua-{}-{test}", std::process::id()));
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket).stdout(Stdio::null());
        let Ok(process) = command.spawn() else {
            // Unlike `eprintln`, this is not captured.
            writeln!(std::io::stderr(), "SKIPPED: {test}: there is no redis-server").unwrap();
            return None;
        };
        Some(Self { process, socket })
    }

    fn eval(&self, script: &str, arguments: &[&[u8]]) -> Vec<String> {
        let connect =
            |_| UnixStream::connect(&self.socket).map_err(|_| std::thread::sleep(Duration::from_millis(10))).ok();
        let mut stream = (0..3000).find_map(connect).expect("redis-server starts");
        let words = [&[&b"EVAL"[..], script.as_bytes(), b"0"], arguments].concat();
        write!(stream, "*{}\r\n", words.len()).unwrap();
        words.iter().for_each(|word| stream.write_all(&bulk(word)).unwrap());
        lines_of(BufReader::new(stream))
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait(), std::fs::remove_file(&self.socket));
    }
}

/// The strings in an array reply. None of them has a line break.
fn lines_of(reply: impl BufRead) -> Vec<String> {
    let mut lines = reply.lines().map(Result::unwrap);
    let first = lines.next().unwrap();
    let count = first.strip_prefix('*').unwrap_or_else(|| panic!("{first}")).parse().unwrap();
    lines.skip(1).step_by(2).take(count).collect()
}

/// Whether the manual lists the difference of this call, to which Redis has given `answer`.
fn is_listed(call: &str, answer: &str) -> bool {
    let (name, arguments) = call.split_once('(').unwrap();
    let has_any = |parts: &[&str]| parts.iter().any(|part| arguments.contains(part));
    let is_beyond_32_bits = has_any(&["2^31", "2^32", "2^53", "2^63", "1e15", "1e300", "1/0", "0/0"]);
    match name {
        "math.ldexp" | "string.char" => is_beyond_32_bits,
        "select" | "tonumber" | "unpack" | "string.rep" | "table.concat" | "table.insert" | "table.remove" => {
            has_any(&["2^32 + 2"])
        }
        "math.log" => has_any(&[", "]),
        "string.find" | "string.match" | "string.gmatch" | "string.gsub" => {
            let pattern = arguments.split_once(", ").map_or("", |(_, rest)| rest);
            let is_new =
                ["'%g'", "'%G'", "'[%g]'", r"'\0'", r"'a\0b'", r"'.\0x'"].iter().any(|it| pattern.starts_with(it));
            is_new || arguments.ends_with("2^32 + 1)")
        }
        "string.format" => has_any(&["'%*'", r"\0"]) || has_any(&["c',"]) && answer.trim_matches(['"', ' ']).is_empty(),
        "cmsgpack.unpack" | "cmsgpack.unpack_one" | "cmsgpack.unpack_limit" => has_any(&[r"'\207\255"]),
        "struct.size" => has_any(&["'y'", "1)"]),
        "struct.unpack" => has_any(&[", -1)"]),
        // The metatable of strings shows `string.dump`.
        "getmetatable" => answer.contains("dump"),
        "tostring" => arguments == ")",
        _ => false,
    }
}

#[test]
fn generated_calls_of_each_function_answer_as_in_redis() {
    let Some(redis) = Redis::start("generated-calls") else { return };
    let (mut client, script) = (Client::with_memory(64 << 20), compiled(GENERATED_CALLS));
    let (mut calls, mut differences) = (0, Vec::new());
    for name in redis.eval(GENERATED_CALLS, &[]) {
        let ours = lines_of(&client.run(&script, &[name.as_bytes()]).unwrap()[..]);
        let theirs = redis.eval(GENERATED_CALLS, &[name.as_bytes()]);
        assert_eq!(ours.len(), theirs.len(), "{name}");
        calls += ours.len();
        for (ours, theirs) in ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs) {
            let (call, answer) = theirs.split_once(" -> ").unwrap();
            differences.extend((!is_listed(call, answer)).then(|| format!("{ours}, and in Redis {answer}")));
        }
    }
    assert!(calls > 60_000, "{calls}");
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn a_decoded_list_with_holes_has_the_length_of_redis() {
    // All lists of up to 10 items, and some longer ones.
    let script = r"
        local lines, seed = {}, 1
        local function add(count, is_present)
          local items = {}
          for index = 1, count do items[index] = is_present(index) and '\1' or '\192' end
          local list = cmsgpack.unpack(struct.pack('>BH', 220, count) .. table.concat(items))
          lines[#lines + 1] = table.concat(items):gsub('.', {['\1'] = 'x', ['\192'] = '-'}) .. ' ' .. #list
            .. ' ' .. select('#', unpack(list))
        end
        for count = 1, 10 do
          for bits = 0, 2^count - 1 do add(count, function(index) return bit.band(bits, 2^(index - 1)) > 0 end) end
        end
        for round = 1, 900 do
          add(11 + round % 90, function() seed = seed * 16807 % (2^31 - 1) return seed % 10 > round % 9 end)
        end
        return lines";
    let Some(redis) = Redis::start("holes") else { return };
    let (ours, theirs) = (lines_of(&Client::new().try_eval(script).unwrap()[..]), redis.eval(script, &[]));
    let differences: Vec<_> = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs).collect();
    assert_eq!((ours.len(), &differences[..differences.len().min(10)]), (2946, &[][..]), "{}", differences.len());
}
