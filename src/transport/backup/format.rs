//! Writes and reads plain backup files, which `docs/reference/backup-format.md` specifies. Format 1 has one namespace,
//! and format 3 a whole mesh.
//!
//! Each part ends with a checksum of itself and all earlier parts. So a truncated, modified or spliced file is always
//! detected. Only one block is in memory at a time. A large collection continues over consecutive entries.

use meshwork_core::{
    limits::VALUE_BYTES_MAX,
    mesh_settings::Grant,
    namespace::Namespace,
    time::Wall,
    value::{Field, Kind, Registers, Stream, Typed, field_expiry::expiring_fields},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};

pub(super) const MAGIC: &[u8; 8] = b"mwbackup";
const FORMAT: u32 = 1;
/// The format of a backup of a whole mesh, which is the newest one.
pub const MESH_FORMAT: u32 = 3;
/// A block is written once it reaches this size.
const BLOCK: usize = 1 << 20;
/// The maximum size of a block: an almost full block, plus one entry with the largest value.
const BLOCK_MAX: u32 = 2 * VALUE_BYTES_MAX + (4 << 20);
const HEADER_MAX: u32 = 1 << 20;
/// The expiry of entries that have none.
const NEVER: u64 = u64::MAX;
/// The bit of the type byte for `Entry::continues`. Older versions reject a file with it, as for any unknown type.
const CONTINUES: u8 = 0x80;

/// The origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The namespace with its settings.
    pub namespace: Namespace,
    /// The cluster's name.
    pub cluster: String,
    /// When the backup began, seconds since 1970.
    pub created: u64,
    /// The version of the program that wrote it.
    pub version: String,
    /// A returning node has set these values aside, because they may have been deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

impl Header {
    /// The header of a backup that this program begins at `created`.
    #[must_use]
    pub fn new(namespace: Namespace, cluster: String, created: u64) -> Self {
        Self { namespace, cluster, created, version: env!("CARGO_PKG_VERSION").to_owned(), is_refused: false }
    }
}

/// The state of a mesh beside its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MeshHeader {
    /// The namespaces, in the order of their entries in the file. There is at least one.
    pub namespaces: Vec<Header>,
    /// The namespace of each Redis database.
    pub databases: Vec<String>,
    /// The valid tokens, by their hashes in hexadecimal.
    pub tokens: BTreeMap<String, SavedToken>,
    /// The hashes of the revoked tokens.
    pub revoked_tokens: Vec<String>,
    /// The ids of the nodes. They show whether a restore goes into the same mesh.
    pub nodes: Vec<String>,
    /// The id of the mesh's authority, in hexadecimal. Its revoked certificates matter only to a mesh with that id.
    #[serde(default)]
    pub authority: String,
    /// The holders of the revoked keys, by the hashes of the keys in hexadecimal.
    #[serde(default)]
    pub revoked_keys: BTreeMap<String, String>,
    /// The certificates of these holders are revoked if they were issued before the time, in milliseconds since 1970.
    #[serde(default)]
    pub revoked_holders: BTreeMap<String, u64>,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedToken {
    /// Its owner, rights and ports.
    pub grant: Grant,
    /// The end of its overlap, in milliseconds since 1970.
    pub ends: Option<u64>,
}

impl SavedToken {
    /// A token that is valid until `ends`, or permanently.
    pub fn new(grant: Grant, ends: Option<u64>) -> Self {
        Self { grant, ends }
    }
}

/// The value of an entry. A counter is its number as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A string, or a counter's number as text.
    String(Vec<u8>),
    /// A collection, as pairs of name and value. Set members have no value, and sorted-set members have their score.
    /// List elements have no name. A HyperLogLog is one unnamed element that holds its registers. A stream is stored as
    /// its parts.
    Named(Kind, Vec<(Vec<u8>, Vec<u8>)>),
    /// A hash in which fields expire.
    Fields(Vec<OwnedField>),
    /// Ends a collection that was deleted while it was read. Its earlier entries are void.
    Deleted,
}

/// A field of a hash, with its value and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedField {
    name: Vec<u8>,
    value: Vec<u8>,
    expires_at: Option<Wall>,
}

impl OwnedField {
    /// The same field, borrowed.
    pub fn as_field(&self) -> Field<'_> {
        Field { name: &self.name, value: &self.value, expires_at: self.expires_at }
    }
}

impl From<Field<'_>> for OwnedField {
    fn from(Field { name, value, expires_at }: Field<'_>) -> Self {
        Self { name: name.to_vec(), value: value.to_vec(), expires_at }
    }
}

impl Content {
    /// Converts a page of a collection. For a stream, `cursors` is as in `Stream::page_parts`.
    pub fn of_page(page: &Typed<'_>, cursors: Option<Stream<'_>>) -> Self {
        let elements = match (page.kind(), Stream::new(page).zip(cursors)) {
            (_, Some((stream, cursors))) => stream.page_parts(cursors),
            (Kind::List, _) => page.iter().map(|(_, value)| (Vec::new(), value.to_vec())).collect(),
            _ => match expiring_fields(page) {
                Some(fields) => return Self::Fields(fields.into_iter().map(Into::into).collect()),
                None => page.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect(),
            },
        };
        Self::Named(page.kind(), elements)
    }

    /// Converts a value as the client returns it.
    pub fn of(value: &[u8]) -> Self {
        if let Some(sketch) = Registers::of_value(value) {
            return Self::Named(Kind::HyperLogLog, vec![(Vec::new(), sketch.ranks().to_vec())]);
        }
        match Typed::decode(value) {
            Some(list) if list.kind() == Kind::List => {
                Self::Named(Kind::List, list.iter().map(|(_, value)| (Vec::new(), value.to_vec())).collect())
            }
            Some(typed) if typed.kind() == Kind::Stream => {
                Self::Named(Kind::Stream, Stream::new(&typed).map(Stream::parts).unwrap_or_default())
            }
            Some(typed) if typed.kind() != Kind::Counter => {
                Self::Named(typed.kind(), typed.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect())
            }
            Some(counter) => Self::String(counter.total().to_string().into_bytes()),
            None => Self::String(value.to_vec()),
        }
    }
}

/// A key with its value and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its key.
    pub key: Vec<u8>,
    /// Milliseconds since 1970; `None`: never.
    pub expires_at: Option<u64>,
    /// Its value.
    pub content: Content,
    /// Whether the next entry has more elements of this collection.
    pub continues: bool,
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&u32::try_from(bytes.len()).expect("keys and values are a few MiB").to_be_bytes());
    out.extend_from_slice(bytes);
}

impl Entry {
    fn encode(&self, out: &mut Vec<u8>) {
        let kind = match &self.content {
            Content::String(_) | Content::Named(Kind::Counter | Kind::String, _) => 1,
            Content::Named(Kind::Set, _) => 2,
            Content::Named(Kind::Hash, _) => 3,
            Content::Named(Kind::SortedSet, _) => 4,
            Content::Named(Kind::List, _) => 5,
            Content::Named(Kind::HyperLogLog, _) => 6,
            Content::Named(Kind::Stream, _) => 7,
            Content::Fields(_) => 8,
            Content::Deleted => 9,
        };
        out.push(if self.continues { kind | CONTINUES } else { kind });
        out.extend_from_slice(&self.expires_at.unwrap_or(NEVER).to_be_bytes());
        put(out, &self.key);
        match &self.content {
            Content::String(value) => put(out, value),
            Content::Deleted => {}
            Content::Named(_, elements) => {
                out.extend_from_slice(&u32::try_from(elements.len()).expect("as above").to_be_bytes());
                for (name, value) in elements {
                    put(out, name);
                    put(out, value);
                }
            }
            Content::Fields(fields) => {
                out.extend_from_slice(&u32::try_from(fields.len()).expect("as above").to_be_bytes());
                for OwnedField { name, value, expires_at } in fields {
                    put(out, name);
                    put(out, value);
                    out.extend_from_slice(&expires_at.map_or(NEVER, |at| at.0).to_be_bytes());
                }
            }
        }
    }

    /// Decodes one entry from the start of `rest`, and advances it.
    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let kind = array::<1>(rest)?[0];
        let expires_at = expiry(rest)?;
        let key = bytes(rest)?;
        let continues = kind & CONTINUES != 0;
        let kind = match kind & !CONTINUES {
            1 if !continues => {
                return Some(Self { key, expires_at, content: Content::String(bytes(rest)?), continues });
            }
            9 if !continues => return Some(Self { key, expires_at, content: Content::Deleted, continues }),
            2 => Kind::Set,
            3 => Kind::Hash,
            4 => Kind::SortedSet,
            5 => Kind::List,
            6 => Kind::HyperLogLog,
            7 => Kind::Stream,
            8 => {
                let count = u32::from_be_bytes(array(rest)?);
                let field = |_| {
                    Some(OwnedField { name: bytes(rest)?, value: bytes(rest)?, expires_at: expiry(rest)?.map(Wall) })
                };
                let content = Content::Fields((0..count).map(field).collect::<Option<_>>()?);
                return Some(Self { key, expires_at, content, continues });
            }
            _ => return None,
        };
        let count = u32::from_be_bytes(array(rest)?);
        let elements = (0..count).map(|_| Some((bytes(rest)?, bytes(rest)?))).collect::<Option<_>>()?;
        Some(Self { key, expires_at, content: Content::Named(kind, elements), continues })
    }
}

fn array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*taken)
}

/// Reads an expiry. The outer `None`: the bytes are cut off.
fn expiry(rest: &mut &[u8]) -> Option<Option<u64>> {
    Some(Some(u64::from_be_bytes(array(rest)?)).filter(|at| *at != NEVER))
}

fn bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(u32::from_be_bytes(array(rest)?)).ok()?;
    let (taken, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(taken.to_vec())
}

/// Writes a backup.
pub struct Writer<W> {
    /// The output. The caller may drain the bytes that were already written.
    pub out: W,
    /// The checksum so far.
    sum: blake3::Hasher,
    block: Vec<u8>,
    /// Keys of the current namespace so far.
    pub entries: u64,
    /// Bytes so far.
    pub bytes: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn new(out: W, header: &Header) -> io::Result<Self> {
        Self::start(out, FORMAT, header)
    }

    /// As `new`, for a whole mesh. The entries of its first namespace follow.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn of_mesh(out: W, header: &MeshHeader) -> io::Result<Self> {
        Self::start(out, MESH_FORMAT, header)
    }

    fn start(out: W, format: u32, header: &impl Serialize) -> io::Result<Self> {
        let mut writer = Self { out, sum: blake3::Hasher::new(), block: Vec::new(), entries: 0, bytes: 0 };
        let header = serde_json::to_vec(header)?;
        writer.write(MAGIC)?;
        writer.write(&format.to_be_bytes())?;
        writer.part(&header)?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Writes one part: its length, its bytes and the checksum.
    fn part(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes())?;
        self.write(bytes)?;
        let sum = self.sum.finalize();
        self.bytes += sum.as_bytes().len() as u64;
        self.out.write_all(sum.as_bytes())
    }

    /// Adds an entry to the current block, and writes the block if it is full.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn add(&mut self, entry: &Entry) -> io::Result<()> {
        entry.encode(&mut self.block);
        self.entries += u64::from(!entry.continues);
        if self.block.len() < BLOCK { Ok(()) } else { self.flush() }
    }

    /// Writes the current block, even if it is not full.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn flush(&mut self) -> io::Result<()> {
        let block = std::mem::take(&mut self.block);
        if block.is_empty() { Ok(()) } else { self.part(&block) }
    }

    /// Ends the entries of a namespace that is not the last one.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn next_namespace(&mut self) -> io::Result<()> {
        self.flush()?;
        self.part(&[])?;
        let entries = std::mem::take(&mut self.entries);
        self.part(&entries.to_be_bytes())
    }

    /// Writes the trailer, without which a file counts as truncated.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn end(mut self) -> io::Result<W> {
        self.next_namespace()?;
        self.out.flush()?;
        Ok(self.out)
    }
}

/// Why a file cannot be used.
#[derive(Debug)]
pub enum FormatError {
    /// The file is not a backup.
    NoBackup,
    /// A newer version of this program wrote it.
    Newer(u32),
    /// The file is damaged or truncated after this many valid bytes.
    Damaged(u64),
    /// An I/O error.
    Io(io::Error),
}

/// Reads a backup, and verifies its checksums.
pub struct Reader<R> {
    from: R,
    sum: blake3::Hasher,
    entries: u64,
    /// The key that the next entry must continue.
    unfinished: Option<Vec<u8>>,
    /// The number of bytes verified so far.
    pub bytes: u64,
    /// The header of the current namespace.
    pub header: Header,
    /// The headers of the namespaces after it.
    following: VecDeque<Header>,
    mesh: Option<MeshHeader>,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The file is not a backup, or has an unknown format.
    pub fn new(from: R) -> Result<Self, FormatError> {
        let header = Header::new(Namespace::new(""), String::new(), 0);
        let (sum, following) = (blake3::Hasher::new(), VecDeque::new());
        let mut reader = Self { from, sum, entries: 0, unfinished: None, bytes: 0, header, following, mesh: None };
        let is_backup = reader.read(MAGIC.len()).is_ok_and(|begin| begin == MAGIC);
        if !is_backup {
            return Err(FormatError::NoBackup);
        }
        let damaged = |_| FormatError::Damaged(0);
        match reader.number()? {
            0 => return Err(FormatError::Damaged(0)),
            FORMAT => reader.header = serde_json::from_slice(&reader.part(HEADER_MAX)?).map_err(damaged)?,
            MESH_FORMAT => {
                let mesh: MeshHeader = serde_json::from_slice(&reader.part(BLOCK_MAX)?).map_err(damaged)?;
                reader.following = mesh.namespaces.iter().cloned().collect();
                reader.header = reader.following.pop_front().ok_or(FormatError::Damaged(0))?;
                reader.mesh = Some(mesh);
            }
            other => return Err(FormatError::Newer(other)),
        }
        Ok(reader)
    }

    /// The state of the mesh; `None` in the backup of one namespace.
    pub fn mesh(&self) -> Option<&MeshHeader> {
        self.mesh.as_ref()
    }

    /// Continues with the next namespace, after `block` has returned `None`. Returns `false` at the end of the file.
    pub fn next_namespace(&mut self) -> bool {
        let Some(header) = self.following.pop_front() else { return false };
        (self.header, self.entries) = (header, 0);
        true
    }

    fn read(&mut self, length: usize) -> Result<Vec<u8>, FormatError> {
        let mut bytes = vec![0; length];
        self.from.read_exact(&mut bytes).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof {
                FormatError::Damaged(self.bytes)
            } else {
                FormatError::Io(error)
            }
        })?;
        self.sum.update(&bytes);
        Ok(bytes)
    }

    fn number(&mut self) -> Result<u32, FormatError> {
        let bytes = self.read(4)?;
        Ok(u32::from_be_bytes(bytes.try_into().expect("four were asked for")))
    }

    fn part(&mut self, most: u32) -> Result<Vec<u8>, FormatError> {
        let length = self.number()?;
        if length > most {
            return Err(FormatError::Damaged(self.bytes));
        }
        let part = self.read(usize::try_from(length).expect("a few MiB"))?;
        let wanted = self.sum.clone().finalize();
        let mut sum = [0; blake3::OUT_LEN];
        self.from.read_exact(&mut sum).map_err(|_| FormatError::Damaged(self.bytes))?;
        if wanted != sum {
            return Err(FormatError::Damaged(self.bytes));
        }
        self.bytes += u64::from(length) + 4 + blake3::OUT_LEN as u64;
        Ok(part)
    }

    /// The entries of the next block; `None` at the end of a complete namespace.
    ///
    /// # Errors
    /// The file is damaged or was cut off.
    pub fn block(&mut self) -> Result<Option<Vec<Entry>>, FormatError> {
        let block = self.part(BLOCK_MAX)?;
        let damaged = FormatError::Damaged(self.bytes);
        if block.is_empty() {
            let whole = self.part(8)? == self.entries.to_be_bytes()
                && (!self.following.is_empty() || self.from.read(&mut [0]).is_ok_and(|more| more == 0));
            return if whole && self.unfinished.is_none() { Ok(None) } else { Err(damaged) };
        }
        let (mut entries, mut rest) = (Vec::new(), &block[..]);
        while !rest.is_empty() {
            let Some(entry) = Entry::decode(&mut rest) else { return Err(damaged) };
            if self.unfinished.as_ref().is_some_and(|key| *key != entry.key) {
                return Err(damaged);
            }
            self.unfinished = entry.continues.then(|| entry.key.clone());
            self.entries += u64::from(!entry.continues);
            entries.push(entry);
        }
        Ok(Some(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Vec<Entry> {
        let pair = |name: &str, value: &[u8]| (name.as_bytes().to_vec(), value.to_vec());
        let entry = |key: &str, expires_at, content| Entry {
            key: key.as_bytes().to_vec(),
            expires_at,
            content,
            continues: false,
        };
        vec![
            entry("text", None, Content::String(b"Ada".to_vec())),
            entry("empty", Some(7), Content::String(Vec::new())),
            entry("long", Some(8), Content::String(vec![7; BLOCK + 1])),
            entry("set", None, Content::Named(Kind::Set, vec![pair("a", b""), pair("b", b"")])),
            entry("hash", Some(9), Content::Named(Kind::Hash, vec![pair("f", b"v")])),
            entry("board", None, Content::Named(Kind::SortedSet, vec![pair("m", &1.5f64.to_be_bytes())])),
            entry("queue", None, Content::Named(Kind::List, vec![pair("", b"2"), pair("", b"1")])),
            Entry { continues: true, ..entry("large", None, Content::Named(Kind::Set, vec![pair("a", b"")])) },
            entry("large", None, Content::Deleted),
            entry("seen", None, Content::Named(Kind::HyperLogLog, vec![pair("", &[1; 16])])),
            entry("log", None, Content::Named(Kind::Stream, vec![pair("\u{1}1", b"a")])),
        ]
    }

    fn written() -> Vec<u8> {
        let header = Header { version: "1".to_owned(), ..Header::new(Namespace::new("users"), "c".to_owned(), 5) };
        let mut writer = Writer::new(Vec::new(), &header).unwrap();
        entries().iter().for_each(|entry| writer.add(entry).unwrap());
        writer.end().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<Vec<Entry>, FormatError> {
        let mut reader = Reader::new(bytes)?;
        let mut all = Vec::new();
        while let Some(mut block) = reader.block()? {
            all.append(&mut block);
        }
        assert_eq!((reader.bytes + 12, &*reader.header.namespace.name), (bytes.len() as u64, "users"));
        Ok(all)
    }

    #[test]
    fn what_was_written_is_read_again() {
        assert_eq!(read(&written()).unwrap(), entries());
    }

    #[test]
    fn a_backup_of_a_mesh_is_whole_only_with_all_its_namespaces() {
        let header = |name| Header { namespace: Namespace::new(name), ..Reader::new(&written()[..]).unwrap().header };
        let mesh = MeshHeader { namespaces: vec![header("first"), header("empty")], ..MeshHeader::default() };
        let mut writer = Writer::of_mesh(Vec::new(), &mesh).unwrap();
        writer.add(&entries()[0]).unwrap();
        writer.next_namespace().unwrap();
        let whole = writer.end().unwrap();
        let counts = |bytes: &[u8]| {
            let (mut reader, mut counts) = (Reader::new(bytes)?, vec![0]);
            assert_eq!(reader.mesh(), Some(&mesh));
            loop {
                match reader.block()? {
                    Some(block) => *counts.last_mut().unwrap() += block.len(),
                    None if reader.next_namespace() => counts.push(0),
                    None => return Ok::<_, FormatError>(counts),
                }
            }
        };
        assert_eq!(counts(&whole).unwrap(), [1, 0]);
        (0..whole.len()).for_each(|at| assert!(counts(&whole[..at]).is_err(), "cut at {at}"));
    }

    #[test]
    fn a_file_that_was_cut_off_changed_or_lengthened_is_not_whole() {
        let whole = written();
        // Every place near an edge, and some in the middle of a long value.
        let places = (0..whole.len()).filter(|at| *at < 400 || at % 99_991 == 0 || at + 400 > whole.len());
        for at in places {
            assert!(read(&whole[..at]).is_err(), "cut at {at}");
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(read(&changed).is_err(), "changed at {at}");
        }
        assert!(read(&[&whole[..], b"x"].concat()).is_err());
        let mut newer = whole;
        newer[11] = 2;
        assert!(matches!(read(&newer), Err(FormatError::Newer(2))));
        assert!(matches!(read(b"{}"), Err(FormatError::NoBackup)));
    }
}
