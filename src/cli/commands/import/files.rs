//! Tells the files of Redis apart: an RDB file, an append-only file (AOF), and the directory of an AOF in parts.
//!
//! An AOF may begin with a whole RDB file, and a server that loads it as one ignores the rest. So the end of the RDB
//! part decides. A server also writes to the AOF that it has loaded, so it gets a copy.

use crate::error::{Exit, Failure};
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

/// The last byte of an RDB file before its checksum.
const RDB_END: u8 = 0xff;
/// `redis-cli --rdb -` leaves a mark of this many hexadecimal digits after the file.
const MARK_BYTES: u64 = 40;
/// The table of CRC-64/Jones, the checksum of RDB files.
const CRC_TABLE: [u64; 256] = {
    let (mut table, mut step) = ([0; 256], 0);
    while step < 256 * 8 {
        let sum = if step % 8 == 0 { step as u64 / 8 } else { table[step / 8] };
        table[step / 8] = sum >> 1 ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
        step += 1;
    }
    table
};

/// The files of one data set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Files {
    Rdb(PathBuf),
    Aof(PathBuf),
    /// An AOF of Redis 7 or later: its directory, and the lines of its manifest with the file that each names.
    Parts(PathBuf, Vec<(String, String)>),
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::file(path, &error).next("give the path of an RDB file or an AOF, or a URL")
}

/// The files of a directory whose names pass a test.
fn files_in(directory: &Path, test: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.map(|entry| entry.path()).filter(|path| test(&name_of(path))).collect()
}

/// Whether the argument of `import` names a file or directory instead of a URL.
pub(super) fn is_path(source: &str) -> bool {
    let path = Path::new(source);
    let has_ending = path.extension().is_some_and(|ending| ["rdb", "aof", "manifest"].iter().any(|it| ending == *it));
    !source.contains("://") && (path.is_file() || path.is_dir() || has_ending)
}

/// Whether a file is named like the first part of an AOF.
fn is_base(path: &Path) -> bool {
    [".base.rdb", ".base.aof"].iter().any(|ending| name_of(path).ends_with(ending))
}

impl Files {
    /// Examines a path. It reads an RDB file to its end.
    pub(super) fn at(path: &Path) -> Result<Self, Failure> {
        if path.is_dir() {
            return match &files_in(path, |name| name.ends_with(".manifest") && !name.starts_with("temp-"))[..] {
                [manifest] => Self::of_manifest(manifest),
                found => Err(Failure::usage(format!("{} has {} manifests of an AOF", path.display(), found.len()))
                    .next("give the `appendonlydir` of Redis, its manifest, or an RDB file")),
            };
        }
        if name_of(path).ends_with(".manifest") {
            return Self::of_manifest(path);
        }
        let mut magic = Vec::new();
        let mut file = File::open(path).map_err(unreadable(path))?;
        (&mut file).take(6).read_to_end(&mut magic).map_err(unreadable(path))?;
        check_whole(path)?;
        if is_command(&magic) {
            return Ok(Self::Aof(path.to_owned()));
        }
        if !magic.starts_with(b"REDIS") && magic != b"VALKEY" {
            let next = "give an uncompressed file of `SAVE` or `redis-cli --rdb`, or of `appendonly yes`";
            return Err(Failure::usage(format!("{} is no RDB file and no AOF", path.display())).next(next));
        }
        match after_rdb(&mut file).map_err(unreadable(path))? {
            Tail::Nothing => Ok(Self::Rdb(path.to_owned())),
            Tail::Commands => Ok(Self::Aof(path.to_owned())),
            Tail::Garbage(end) => {
                let what = format!("{} has bytes after its RDB data that are no commands of an AOF", path.display());
                let next = format!("use an intact copy; or import the RDB data alone, which is `head -c {end}` of it");
                Err(Failure::new(Exit::Failed, what).next(next))
            }
        }
    }

    fn of_manifest(path: &Path) -> Result<Self, Failure> {
        let text = fs::read_to_string(path).map_err(unreadable(path))?;
        let lines = text.lines().filter(|line| !line.starts_with('#') && !line.contains(" type h"));
        let part = |line: &str| {
            let name = line.strip_prefix("file ")?.rsplit_once(" seq ")?.0.trim_matches('"');
            (name_of(Path::new(name)) == name).then(|| (line.to_owned(), name.to_owned()))
        };
        match lines.map(part).collect::<Option<Vec<_>>>().filter(|parts| !parts.is_empty()) {
            Some(parts) => Ok(Self::Parts(directory_of(path).to_owned(), parts)),
            None => Err(Failure::new(Exit::Failed, format!("{} is no valid manifest of an AOF", path.display()))
                .next("use an intact copy of the `appendonlydir`")),
        }
    }

    /// Puts the files into the directory of a server, and returns the arguments that make it load them.
    pub(super) fn install(&self, directory: &Path) -> io::Result<&'static [&'static str]> {
        let copy = |from: &Path, to: PathBuf| {
            let copied = File::open(from).and_then(|mut from| io::copy(&mut from, &mut File::create(to)?));
            copied.map_err(|error| io::Error::other(format!("cannot copy {} into TMPDIR: {error}", from.display())))
        };
        match self {
            Self::Rdb(file) => {
                std::os::unix::fs::symlink(file.canonicalize()?, directory.join("dump.rdb"))?;
                return Ok(&["--appendonly", "no"]);
            }
            Self::Aof(file) => drop(copy(file, directory.join("appendonly.aof"))?),
            Self::Parts(source, parts) => {
                let (target, mut manifest) = (directory.join("parts"), String::new());
                fs::create_dir(&target)?;
                for (line, name) in parts {
                    copy(&source.join(name), target.join(name))?;
                    manifest.extend([line, "\n"]);
                }
                fs::write(target.join("appendonly.aof.manifest"), manifest)?;
                // A server before Redis 7 refuses the last setting. Without it, it would start empty.
                return Ok(&["--appendonly", "yes", "--appenddirname", "parts"]);
            }
        }
        Ok(&["--appendonly", "yes"])
    }
}

/// Refuses one part of an AOF, unless it is the base and the later parts beside it are empty.
fn check_whole(path: &Path) -> Result<(), Failure> {
    let (name, directory) = (name_of(path), directory_of(path));
    // The parts are named PREFIX.NUMBER.base.rdb and PREFIX.NUMBER.incr.aof.
    let prefix = |name: &str| name.rsplitn(4, '.').nth(3).map(str::to_owned);
    let is_later = |other: &str| other.ends_with(".incr.aof") && prefix(other) == prefix(&name);
    let has_writes = |later: &PathBuf| fs::metadata(later).is_ok_and(|file| file.len() > 0);
    let later = if is_base(path) { files_in(directory, is_later) } else { Vec::new() };
    if is_base(path) && later.is_empty() {
        let what =
            format!("{} is only one part of an AOF, and the parts with later writes are missing", path.display());
        return Err(
            Failure::usage(what).next("import the whole `appendonlydir`, or rename the file to import it alone")
        );
    }
    if name.ends_with(".incr.aof") || later.iter().any(has_writes) {
        let what = format!("{} is only one part of an AOF, and lacks the writes of the others", path.display());
        return Err(Failure::usage(what).next(format!("import their directory, such as {}", directory.display())));
    }
    Ok(())
}

/// Whether bytes begin like a command or an annotation of an AOF.
fn is_command(bytes: &[u8]) -> bool {
    matches!(bytes, [b'*', b'0'..=b'9', ..] | [b'*'] | [b'#', b'T', b'S', ..])
}

/// The bytes that follow the RDB part of a file.
#[derive(Debug, PartialEq, Eq)]
enum Tail {
    Nothing,
    /// Commands, or a file whose RDB part has no visible end. The loader of AOFs reads or refuses all of either.
    Commands,
    /// Other bytes, from this offset on.
    Garbage(u64),
}

fn after_rdb(file: &mut (impl Read + Seek)) -> io::Result<Tail> {
    let length = file.seek(SeekFrom::End(0))?;
    file.rewind()?;
    let end = checksummed_length(&mut *file)?;
    let mut read = |from: u64, count: u64| {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(from))?;
        file.by_ref().take(count).read_to_end(&mut bytes).map(|_| bytes)
    };
    let has_mark = length > MARK_BYTES && read(length - MARK_BYTES, MARK_BYTES)?.iter().all(u8::is_ascii_hexdigit);
    let unmarked = length - if has_mark { MARK_BYTES } else { 0 };
    Ok(match end {
        Some(end) if end == length || end == unmarked => Tail::Nothing,
        Some(end) if is_command(&read(end, 3)?) => Tail::Commands,
        Some(end) => Tail::Garbage(end),
        // With `rdbchecksum no` the checksum is zero.
        None if read(unmarked.saturating_sub(9), 9)? == [RDB_END, 0, 0, 0, 0, 0, 0, 0, 0] => Tail::Nothing,
        None => Tail::Commands,
    })
}

/// The length of the first prefix that ends with `RDB_END` and its checksum.
///
/// The sum is already zero before the zero bytes at the end of a checksum, and the last value may end like `RDB_END`.
/// So the last match within a run of zero bytes counts.
fn checksummed_length(file: impl Read) -> io::Result<Option<u64>> {
    // The checksum of bytes that are followed by their checksum is zero.
    let (mut file, mut sum, mut last, mut length) = (BufReader::with_capacity(1 << 20, file), 0, 0u128, 0);
    let mut end = None;
    loop {
        let chunk = file.fill_buf()?;
        if chunk.is_empty() {
            return Ok(end);
        }
        for byte in chunk {
            sum = CRC_TABLE[usize::from(sum as u8 ^ byte)] ^ sum >> 8;
            (last, length) = (last << 8 | u128::from(*byte), length + 1);
            if sum == 0 && (last >> 64) as u8 == RDB_END {
                end = Some(length);
            } else if sum != 0 && end.is_some() {
                return Ok(end);
            }
        }
        let count = chunk.len();
        file.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty database, as Redis 3 saves it.
    const EMPTY: &[u8] = b"REDIS0006\xff\xdc\xb3\x43\xf0\x5a\xdc\xf2\x56";
    /// Its value ends like `RDB_END`, and its checksum ends with a zero byte.
    const TWO_ENDS: &[u8] = b"REDIS0006\xfe\0\0\x03108\x01\xff\xff\xdf\xf8\x64\x00\x49\xcd\x95\x00";
    const UNCHECKED: &[u8] = b"REDIS0006\xff\0\0\0\0\0\0\0\0";
    const COMMAND: &[u8] = b"*1\r\n$4\r\nPING\r\n";

    #[test]
    fn the_bytes_after_the_rdb_part_decide() {
        for (parts, tail) in [
            ([EMPTY, b""], Tail::Nothing),
            ([EMPTY, &[b'a'; 40]], Tail::Nothing),
            ([EMPTY, COMMAND], Tail::Commands),
            ([EMPTY, b"#TS:1\r\n"], Tail::Commands),
            ([EMPTY, b"\0\0"], Tail::Garbage(18)),
            ([EMPTY, EMPTY], Tail::Garbage(18)),
            ([TWO_ENDS, b""], Tail::Nothing),
            ([TWO_ENDS, COMMAND], Tail::Commands),
            ([TWO_ENDS, b"\0"], Tail::Garbage(27)),
            ([UNCHECKED, b""], Tail::Nothing),
            ([UNCHECKED, COMMAND], Tail::Commands),
        ] {
            assert_eq!(after_rdb(&mut io::Cursor::new(parts.concat())).unwrap(), tail, "{parts:?}");
        }
    }
}
