//! Seeded tests of the parsers: valid input survives a round trip, and damaged input gives a value or an error.
//!
//! With `MESHWORK_FUZZ_SECONDS=N` each test runs for N seconds with new seeds. `MESHWORK_FUZZ_SEED` repeats one seed.

use super::{Client, bulk, compiled, on_large_stack};
use crate::{Script, Stop, number, script, translate};
use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

const CASES: u64 = 300;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn bytes(&mut self) -> Vec<u8> {
        let length = self.pick(&[0, 1, 2, 5, 9, 31, 32, 256, 1030]);
        (0..length).map(|_| self.next() as u8).collect()
    }

    /// An integer of at most so many bits, of any magnitude and sign.
    fn integer(&mut self, bits: usize) -> i64 {
        self.next() as i64 >> (63 - self.below(bits))
    }

    /// Damages a valid input in a few places. `words` are pieces of its syntax.
    fn mutate(&mut self, input: &[u8], words: &[&[u8]]) -> Vec<u8> {
        let mut bytes = input.to_vec();
        for _ in 0..=self.below(3) {
            let start = self.below(bytes.len() + 1);
            let end = bytes.len().min(start + self.pick(&[0, 0, 1, 1, 2, 8, 10_000]));
            let replacement = match self.below(12) {
                0..2 => Vec::new(),
                2..5 => vec![self.next() as u8],
                5 => bytes[start..end].repeat(2),
                6 => self.pick(words).repeat(self.pick(&[3, 20, 1200])),
                _ => self.pick(words).to_vec(),
            };
            bytes.splice(start..end, replacement);
        }
        bytes
    }
}

/// Runs the cases of the test that `prepare` returns.
fn for_seeds<Case: FnMut(&mut Random) + 'static>(name: &'static str, prepare: fn() -> Case) {
    on_large_stack(move || {
        let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
        let end = setting("MESHWORK_FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
        let seeds = match (setting("MESHWORK_FUZZ_SEED"), end) {
            (Some(seed), _) => seed..seed + 1,
            (None, Some(_)) => RandomState::new().hash_one(name) >> 1..u64::MAX,
            (None, None) => 0..CASES,
        };
        let (mut case, mut count) = (prepare(), 0);
        println!("{name}: first seed {}", seeds.start);
        for seed in seeds.take_while(|_| end.is_none_or(|end| Instant::now() < end)) {
            let outcome = catch_unwind(AssertUnwindSafe(|| case(&mut Random(seed))));
            assert!(outcome.is_ok(), "{name}: failed after {count} cases; repeat it with MESHWORK_FUZZ_SEED={seed}");
            count += 1;
        }
        println!("{name}: {count} cases");
    });
}

fn string_literal(bytes: &[u8]) -> String {
    format!("'{}'", bytes.iter().map(|byte| format!("\\{byte}")).collect::<String>())
}

/// A Lua expression for a value that JSON and MessagePack can both hold.
fn literal(random: &mut Random, depth: usize) -> String {
    let length = if depth == 0 { random.pick(&[0, 1, 3, 15, 16]) } else { random.below(4) };
    match random.below(if depth < 4 { 7 } else { 4 }) {
        0 => random.pick(&["true", "false"]).into(),
        1 => random.integer(46).to_string(),
        2 => format!("{}e{}", random.integer(40), random.integer(9)),
        3 => string_literal(&random.bytes()),
        4 | 5 => format!("{{{}}}", (0..length).map(|_| literal(random, depth + 1) + ",").collect::<String>()),
        _ => {
            let field = |_| format!("[{}] = {},", string_literal(&random.bytes()), literal(random, depth + 1));
            format!("{{{}}}", (0..length).map(field).collect::<String>())
        }
    }
}

const EQUAL: &str = "local function equal(a, b)
      if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
      for key, value in pairs(a) do if not equal(value, b[key]) then return false end end
      for key in pairs(b) do if a[key] == nil then return false end end
      return true
    end";

/// The content of a bulk reply. Any other reply fails the test.
fn content(reply: Result<bytes::Bytes, Stop>) -> Vec<u8> {
    let reply = reply.expect("no stop");
    assert!(reply.starts_with(b"$") && !reply.starts_with(b"$-"), "{reply:?}");
    let start = reply.iter().position(|&byte| byte == b'\n').expect("a header") + 1;
    reply[start..reply.len() - 2].to_vec()
}

/// A round trip of a random value. Then the decoder gets damaged input, and must return or raise a string.
fn codec(encode: &str, decode: &str, words: &'static [&'static [u8]]) -> impl FnMut(&mut Random) + use<> {
    let round_trip = compiled(&format!(
        "{EQUAL} local value = loadstring('return ' .. ARGV[1])() local text = {encode}(value)
         assert(equal(value, {decode}(text))) return text"
    ));
    let damaged = compiled(&format!(
        "local ok, result = pcall({decode}, ARGV[1])
         if ok then pcall({encode}, result) return 'value' end
         return type(result)"
    ));
    let mut client = Client::with_memory(64 << 20);
    move |random| {
        let text = content(client.run(&round_trip, &[literal(random, 0).as_bytes()]));
        for _ in 0..8 {
            let outcome = content(client.run(&damaged, &[&random.mutate(&text, words)]));
            assert!(outcome == b"value" || outcome == b"string");
        }
    }
}

#[test]
fn cjson_survives_round_trips_and_damage() {
    const WORDS: &[&[u8]] = &[
        b"[", b"]", b"{\"a\":", b"}", b",", b"\"", b"\\", b"\\u", b"\\ud83d", b"\\ude00", b"null", b"-", b"0x", b"p9",
        b"e", b"9", b".", b"nan", b" ", b"\0",
    ];
    for_seeds("cjson", || codec("cjson.encode", "cjson.decode", WORDS));
}

#[test]
fn cmsgpack_survives_round_trips_and_damage() {
    const WORDS: &[&[u8]] =
        &[b"\x91", b"\x81", b"\xc0", b"\xdd", b"\xdf", b"\xdb", b"\xff", b"\xcb\x7f\xff", b"\xd3\x80", b"\xc4", b"\0"];
    for_seeds("cmsgpack", || codec("cmsgpack.pack", "cmsgpack.unpack", WORDS));
}

/// A field of a `struct` format, and a value that it can hold.
fn field(random: &mut Random) -> (String, String) {
    let size = 1 + random.below(8);
    let integer = random.integer((8 * size).min(53));
    let text: Vec<u8> = random.bytes().into_iter().map(|byte| byte.max(1)).chain(*b"x").collect();
    match random.below(7) {
        0 => (format!("i{size}"), integer.to_string()),
        1 => (format!("I{}", size * 4), (integer as u32).to_string()),
        2 => (random.pick(&["b", "h", "l", "i"]).into(), (integer as i8).to_string()),
        3 => (random.pick(&["B", "H", "L", "T", "f"]).into(), (integer as u8).to_string()),
        4 => ("d".into(), format!("{integer} / 7")),
        5 => (format!("c{}", text.len()), string_literal(&text)),
        _ => ("s".into(), string_literal(&text)),
    }
}

#[test]
fn struct_survives_round_trips_and_damage() {
    const WORDS: &[&[u8]] =
        &[b"c0", b"i0", b"i32", b"!", b"!16", b"s", b"x", b"9", b"2147483647", b"d", b"\xff", b"\0"];
    for_seeds("struct", || {
        let round_trip = compiled(&format!(
            "{EQUAL} local values = loadstring('return ' .. ARGV[2])() local data = struct.pack(ARGV[1], unpack(values))
             values[#values + 1] = #data + 1
             assert(equal(values, {{struct.unpack(ARGV[1], data)}}))
             assert(ARGV[1]:find('s') or struct.size(ARGV[1]) == #data)
             return data"
        ));
        let damaged = compiled(
            "local function check(ok, result) assert(ok or type(result) == 'string') end
             check(pcall(struct.size, ARGV[1]))
             check(pcall(struct.pack, ARGV[1], ARGV[3], ARGV[2], -1, 1e300, 0/0))
             local results = {pcall(struct.unpack, ARGV[1], ARGV[2], ARGV[3])}
             check(results[1], results[2])
             assert(not results[1] or results[#results] <= math.max(#ARGV[2] + 1, ARGV[3]))
             return 'done'",
        );
        let mut client = Client::new();
        move |random| {
            let (mut format, mut values) = (String::new(), String::new());
            for _ in 0..random.below(8) {
                let (option, value) = field(random);
                format += &(random.pick(&["", "", " ", "<", ">", "x", "!", "!2"]).to_owned() + &option);
                values += &(value + ",");
            }
            let data = content(client.run(&round_trip, &[format.as_bytes(), format!("{{{values}}}").as_bytes()]));
            for _ in 0..8 {
                let format =
                    if random.below(3) == 0 { format.clone().into() } else { random.mutate(format.as_bytes(), WORDS) };
                let offset = random.pick(&["1", "1", "1", "2", "0", "-1", "2147483648", "1e300"]).as_bytes();
                assert_eq!(content(client.run(&damaged, &[&format, &random.mutate(&data, WORDS), offset])), b"done");
            }
        }
    });
}

/// A RESP3 reply that a script returns unchanged. Maps and sets have one entry, because tables keep no order.
fn reply(random: &mut Random, depth: usize) -> Vec<u8> {
    let number = random.integer(53);
    match random.below(if depth < 4 { 12 } else { 8 }) {
        0 => format!(":{number}\r\n").into(),
        1 => bulk(&random.bytes()),
        2 => format!("+status {number}\r\n").into(),
        3 => format!("-CODE {number}\r\n").into(),
        4 => random.pick(&["#t\r\n", "#f\r\n", ",inf\r\n", ",nan\r\n"]).into(),
        5 => format!(",{}\r\n", number::shortest(number as f64 / 1000.0)).into(),
        6 => format!("({number}00000000000000000000\r\n").into(),
        7 => [b"=", &bulk(&[b"txt:", &random.bytes()[..]].concat())[1..]].concat(),
        8 => [b"%1\r\n".to_vec(), reply(random, depth + 1), reply(random, depth + 1)].concat(),
        9 => [b"~1\r\n".to_vec(), reply(random, depth + 1)].concat(),
        _ => {
            let length = random.below(5);
            format!("*{length}\r\n").bytes().chain((0..length).flat_map(|_| reply(random, depth + 1))).collect()
        }
    }
}

/// Whether the bytes are exactly one RESP value. Anything else would put a client's connection out of step.
fn is_one_value(mut rest: &[u8]) -> bool {
    let mut missing = 1;
    while missing > 0 {
        let Some(end) = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else { return false };
        let count = str::from_utf8(&rest[end.min(1)..end]).ok().and_then(|text| text.parse::<usize>().ok());
        let (children, length) = match (rest[0], count) {
            (b'*' | b'~', Some(count)) => (count, end),
            (b'%', Some(count)) => (2 * count, end),
            (b'$' | b'=', Some(count)) => (0, end + 2 + count),
            (b'$' | b':' | b'+' | b'-' | b'#' | b',' | b'(' | b'_', _) => (0, end),
            _ => return false,
        };
        let Some(after) = rest.get(length..).and_then(|after| after.strip_prefix(b"\r\n")) else { return false };
        (rest, missing) = (after, missing + children - 1);
    }
    rest.is_empty()
}

#[test]
fn resp_survives_round_trips_and_damage() {
    const WORDS: &[&[u8]] = &[
        b"*1\r\n",
        b"%1\r\n",
        b"|1\r\n",
        b"_\r\n",
        b"$-1\r\n",
        b"\r\n",
        b"\n",
        b"-",
        b"9",
        b"!1\r\nx\r\n",
        b",nan\r\n",
    ];
    for_seeds("resp", || {
        let script = compiled("redis.setresp(3) return redis.pcall('raw', ARGV[1])");
        let mut client = Client::new();
        move |random| {
            let valid = reply(random, 0);
            client.resp3 = true;
            assert_eq!(client.run(&script, &[&valid]).unwrap(), valid);
            for _ in 0..8 {
                client.resp3 = random.below(2) == 0;
                let answer = client.run(&script, &[&random.mutate(&valid, WORDS)]).unwrap();
                assert!(is_one_value(&answer), "{answer:?}");
            }
        }
    });
}

#[test]
fn numbers_survive_round_trips_through_text() {
    for_seeds("numbers", || {
        |random: &mut Random| {
            for number in [f64::from_bits(random.next()), random.integer(64) as f64 / 1024.0] {
                for text in [number::shortest(number), number::general(number, 17)] {
                    let parsed = number::parse(text.as_bytes()).expect("a number");
                    assert!(parsed == number || parsed.is_nan() && number.is_nan(), "{text}");
                }
            }
        }
    });
}

#[test]
fn damaged_source_is_refused_or_runs() {
    const SOURCE: &str = r#"local t, n = {1, a = 'x\65', [2] = [=[y]=]; 0x1f,}, .5e1 -- note
        local function f(a, ...) return arg.n .. a, #t end
        function t:g(...) return (self[1] + -n ^ 2) % 3, ... end --[[ long ]]
        for i = 1, 3, 1 do if i < 2 and not t.b then n = n .. "" elseif i ~= 3 then t[i] = f 'a' else break end end
        for k, v in pairs(t) do repeat local z = k until z end
        while n == nil or false do do n = true end end
        return {f(n, 1), t:g {}, cjson.encode(t[1]), redis.call('echo', n)}"#;
    const WORDS: &[&[u8]] = &[
        b" end ",
        b" do ",
        b"(",
        b")",
        b"{",
        b"}",
        b"[[",
        b"]]",
        b"--",
        b"'",
        b"\\",
        b"\n",
        b"..",
        b"...",
        b",",
        b";",
        b"=",
        b" function ",
        b" local ",
        b" return ",
        b" continue ",
        b" type ",
        b"-",
        b"1",
        b"<",
        b":",
    ];
    for_seeds("source", || {
        let mut client = Client::new();
        assert!(client.eval(SOURCE).starts_with("*4 "));
        client.timeout = Duration::from_millis(5);
        move |random| {
            for _ in 0..4 {
                let source = random.mutate(SOURCE.as_bytes(), WORDS);
                match Script::compile(&source) {
                    Ok(script) => assert!(client.run(&script, &[]).map_or(true, |answer| is_one_value(&answer))),
                    Err(error) => assert!(error.starts_with("ERR ") && !error.contains(['\r', '\n']), "{error}"),
                }
                // Luau refuses valid Lua 5.1 only for its size.
                if let (Ok(_), Err(error)) = (translate::to_luau(&source), script::to_bytecode(&source)) {
                    assert!(error.contains("xceeded"), "{error}: {}", String::from_utf8_lossy(&source));
                }
            }
        }
    });
}
