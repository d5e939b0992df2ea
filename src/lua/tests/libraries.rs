//! The libraries `cjson`, `cmsgpack`, `struct` and `bit`.

use super::{expect_errors, expect_values, on_large_stack};

/// An expression for the bytes of a string in hexadecimal digits.
fn hex(expression: &str) -> String {
    format!("({expression}:gsub('.', function(byte) return ('%02x'):format(byte:byte()) end))")
}

#[test]
fn cjson_encodes_as_redis_does() {
    expect_values(&[
        (
            r#"cjson.encode({1, 'a/\n\1"', {}, {x = 1.5}, cjson.null, 1e15})"#,
            r#"[1,"a\/\n\u0001\"",{},{"x":1.5},null,1e+15]"#,
        ),
        ("cjson.encode({[1] = 1, [3] = true}), cjson.encode({[0] = 1})", r#"[1,null,true] {"0":1}"#),
        ("cjson.encode_sparse_array(true), cjson.encode({[20] = 1})", r#"true {"20":1}"#),
        ("cjson.encode_invalid_numbers('null'), cjson.encode(1/0)", "null null"),
        ("cjson.encode_number_precision(3), cjson.encode(3.14159), cjson.new().encode(3.14159)", "3 3.14 3.14159"),
    ]);
    expect_errors(&[
        ("cjson.encode({[11] = 1})", "Cannot serialise table: excessively sparse array"),
        ("cjson.encode({[true] = 1})", "Cannot serialise boolean: table key must be a number or string"),
        ("cjson.encode(tostring)", "Cannot serialise function: type not supported"),
        ("cjson.encode(0/0)", "Cannot serialise number: must not be NaN or Inf"),
        ("cjson.encode_max_depth(1) cjson.encode({{}})", "Cannot serialise, excessive nesting (2)"),
        ("cjson.encode_number_precision(15)", "expected integer between 1 and 14"),
        ("cjson.encode_keep_buffer('null')", "invalid option 'null'"),
    ]);
}

#[test]
fn cjson_decodes_as_redis_does() {
    expect_values(&[
        ("unpack(cjson.decode(' [0.0, -5e3, 0.3e-3, 0x10, +1, -inf, false] '))", "0 -5000 0.0003 16 1 -inf false"),
        (r#"cjson.decode([[{"a":"x\u00e4\ud83d\ude00\/"}]]).a"#, "xä😀/"),
        ("cjson.decode('null') == cjson.null, #cjson.decode('\"' .. ('x'):rep(3000) .. '\"')", "true 3000"),
    ]);
    expect_errors(&[
        ("cjson.decode('[1,]')", "Expected value but found T_ARR_END at character 4"),
        ("cjson.decode('{1:2}')", "Expected object key string but found T_NUMBER at character 2"),
        ("cjson.decode('1 2')", "Expected the end but found T_NUMBER at character 3"),
        (r#"cjson.decode([["\ud800"]])"#, "invalid unicode escape code at character 2"),
        (r#"cjson.decode('"a')"#, "unexpected end of string at character 3"),
        ("cjson.decode_invalid_numbers(false) cjson.decode('01')", "invalid number"),
        ("cjson.decode()", "bad argument #1 to 'decode' (expected 1 argument)"),
    ]);
}

#[test]
fn cmsgpack_packs_and_unpacks_as_redis_does() {
    expect_values(&[
        (&hex("cmsgpack.pack(1, -1, 200, -200, 70000, 2^40)"), "01ffccc8d1ff38ce00011170cf0000010000000000"),
        (&hex("cmsgpack.pack(1.5, 0.1, 'a', true, nil)"), "ca3fc00000cb3fb999999999999aa161c3c0"),
        (&hex("cmsgpack.pack({}, {1, {2}}, {a = 1}, {[2] = 1})"), "909201910281a16101810201"),
        ("(function(t) t[1] = t return #cmsgpack.pack(t) end)({})", "17"),
        (r"cmsgpack.unpack('\1\208\128\161a')", "1 -128 a"),
        (r"cmsgpack.unpack_one('\1\2\3', 1)", "2 2"),
        (r"cmsgpack.unpack_limit('\1\2\3', 5, 1)", "-1 2 3"),
    ]);
    expect_errors(&[
        ("cmsgpack.pack()", "MessagePack pack needs input."),
        (r"cmsgpack.unpack('\221\255\255\255\255')", "Missing bytes in input."),
        (r"cmsgpack.unpack('\193')", "Bad data format in input."),
        (r"cmsgpack.unpack('\129\192\1')", "table index is nil"),
        (r"cmsgpack.unpack_one('\1', 2)", "Start offset 2 greater than input length 1."),
        (r"cmsgpack.unpack_one('\1', -1)", "Invalid request to unpack"),
        (r"cmsgpack.unpack(('\1'):rep(9000))", "too many return values at once"),
    ]);
}

#[test]
fn deeply_nested_json_and_messagepack_are_errors() {
    on_large_stack(|| {
        expect_values(&[("#cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))", "2000")]);
        expect_errors(&[
            ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e6))", "too many nested data structures (1001)"),
            ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "excessive nesting (1001)"),
            (r"cmsgpack.unpack(('\145'):rep(1e6))", "nested too deeply"),
            (r"cmsgpack.unpack(('\129'):rep(1e6))", "nested too deeply"),
        ]);
    });
}

#[test]
fn struct_packs_and_unpacks_as_redis_does() {
    expect_values(&[
        (&hex("struct.pack('>hI3s<i2xc2', -2, 65536, 's', -5, 'abc')"), "fffe0100007300fbff006162"),
        (&hex("struct.pack('!4bi', 1, 2)"), "0100000002000000"),
        ("struct.unpack('dLc0', struct.pack('dLc0', 1.5, 3, 'abc'))", "1.5 abc 20"),
        (r"struct.unpack('>hs', 'x\255\254a\0', 2)", "-2 a 6"),
        ("struct.size('Hd'), struct.size('!bd')", "10 16"),
    ]);
    expect_errors(&[
        ("struct.unpack('i', 'a')", "data string too short"),
        ("struct.unpack('b', 'a', 2^63)", "data string too short"),
        (r"struct.unpack('bc0', '\255a')", "data string too short"),
        ("struct.unpack('b', 'a', 0)", "offset must be 1 or greater"),
        ("struct.unpack('s', 'a')", "unfinished string in data"),
        ("struct.unpack('c0', 'a')", "format 'c0' needs a previous size"),
        ("struct.unpack(('i0'):rep(9000), '')", "too many results"),
        ("struct.pack('c5', 'a')", "string too short"),
        ("struct.pack('z')", "invalid format option 'z'"),
        ("struct.size('s')", "option 's' has no fixed size"),
        ("struct.size('i33')", "integral size 33 is larger than limit of 32"),
        ("struct.size('c99999999999')", "integral size overflow"),
        ("struct.size('!0')", "alignment 0 is not a power of 2"),
    ]);
}

#[test]
fn bit_works_on_signed_32_bit_integers() {
    expect_values(&[
        ("bit.band(0xff, 0x0f, '7'), bit.bor(1, 2), bit.bxor(5, 1), bit.bnot(0)", "7 3 4 -1"),
        ("bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-16, 2), bit.rol(1, 33)", "-2147483648 15 -4 2"),
        ("bit.tobit(2^32 + 1), bit.tobit(2.5), bit.bswap(1), bit.ror(2, 1)", "1 2 16777216 1"),
        ("bit.tohex(255), bit.tohex(255, -4), bit.tohex(65535, -2147483648)", "000000ff 00FF 0000FFFF"),
    ]);
    expect_errors(&[("bit.band(1, 'x')", "bad argument #2 to 'band' (number expected, got string)")]);
}
