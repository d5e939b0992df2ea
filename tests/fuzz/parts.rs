//! Packs several byte strings into one input of the fuzzer.
//!
//! A separator stands between them, so that a part can grow or shrink without a length that must change with it.

const SEPARATOR: &[u8; 4] = b"\xf0|\xf0|";

pub(crate) fn join<T: AsRef<[u8]>>(parts: &[T]) -> Vec<u8> {
    parts.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(&SEPARATOR[..])
}

/// Returns at least one part.
pub(crate) fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(at) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        parts.push(&input[..at]);
        input = &input[at + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}

/// The first parts; missing ones are empty.
pub(crate) fn first<const COUNT: usize>(input: &[u8]) -> [&[u8]; COUNT] {
    let parts = split(input);
    std::array::from_fn(|at| parts.get(at).copied().unwrap_or_default())
}
