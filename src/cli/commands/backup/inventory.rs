//! Opens a backup for `restore`, verifies all of it, and notes the facts that must be known before the first write.

use super::{progress, stdio};
use crate::error::{Exit, Failure};
use crate::output::Output;
use meshwork_admin::backup::encrypted::{FileReader, OpenError};
use meshwork_admin::backup::format::{Content, Entry, FormatError, Header, MESH_FORMAT, MeshHeader, Reader};
use meshwork_client::NamespaceSettings;
use meshwork_core::value::Kind;
use meshwork_transport::at_rest::Keys;
use std::{
    fs::File,
    io::{BufReader, Seek},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

pub(super) type FileEntries<'f> = Reader<FileReader<BufReader<&'f File>>>;

/// A backup that can be read repeatedly.
pub(super) struct BackupFile {
    file: File,
    /// Its name for messages.
    name: PathBuf,
    keys: Option<Keys>,
}

/// The facts about a verified backup.
pub(super) struct Inventory {
    /// `None` in the backup of one namespace.
    pub(super) mesh: Option<MeshHeader>,
    /// In the order of the file.
    pub(super) namespaces: Vec<SavedNamespace>,
}

/// The facts about one namespace of a backup.
pub(super) struct SavedNamespace {
    pub(super) settings: NamespaceSettings,
    /// See `Header::is_refused`.
    pub(super) is_refused: bool,
    pub(super) entries: u64,
    pub(super) expired: u64,
    /// The latest expiry of a key, in milliseconds since 1970; `u64::MAX` if a key has none.
    pub(super) last_expiry: u64,
    /// The size of the longest string or element.
    pub(super) longest: usize,
    /// The collections with several entries, in the order of the file.
    pub(super) large: Vec<LargeCollection>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct LargeCollection {
    /// The size of its longest element.
    pub(super) longest: usize,
    /// Whether the backup could not read it to its end.
    pub(super) is_void: bool,
}

/// The size that the namespace's `value_max` limits: of a string, or of the longest element.
fn longest_in(content: &Content) -> usize {
    let longest = match content {
        Content::String(value) => Some(value.len()),
        // The file has all registers, and the mesh only those in use.
        Content::Named(Kind::HyperLogLog, _) | Content::Deleted => None,
        Content::Named(_, elements) => elements.iter().map(|(name, value)| name.len() + value.len()).max(),
        Content::Fields(fields) => fields.iter().map(|it| it.as_field()).map(|it| it.name.len() + it.value.len()).max(),
    };
    longest.unwrap_or(0)
}

impl SavedNamespace {
    fn new(header: &Header) -> Self {
        let (settings, is_refused) = (header.namespace.clone(), header.is_refused);
        Self { settings, is_refused, entries: 0, expired: 0, last_expiry: 0, longest: 0, large: Vec::new() }
    }

    /// `unfinished` is the collection that the previous entry has continued. `now` is in milliseconds since 1970.
    fn add(&mut self, entry: &Entry, unfinished: &mut Option<LargeCollection>, now: u128) {
        let (longest, is_void) = (longest_in(&entry.content), entry.content == Content::Deleted);
        self.longest = self.longest.max(longest);
        if entry.continues || unfinished.is_some() {
            let before = unfinished.unwrap_or_default();
            *unfinished = Some(LargeCollection { longest: before.longest.max(longest), is_void });
        }
        if entry.continues {
            return;
        }
        self.large.extend(unfinished.take());
        self.entries += 1;
        if is_void || entry.expires_at.is_some_and(|at| u128::from(at) <= now) {
            self.expired += 1;
        } else {
            self.last_expiry = self.last_expiry.max(entry.expires_at.unwrap_or(u64::MAX));
        }
    }
}

impl BackupFile {
    pub(super) fn open(path: &Path, keys: Option<Keys>, output: Output) -> Result<Self, Failure> {
        if stdio::is_named(path) {
            return Ok(Self { file: stdio::spool(output)?, name: "standard input".into(), keys });
        }
        // The file is read twice, so that a damaged one is not restored in part. A pipe can be read only once.
        if std::fs::metadata(path).is_ok_and(|file| !file.is_file()) {
            return Err(Failure::usage(format!("{} is not a regular file", path.display()))
                .next("name a file, or - for a pipe: gunzip -c users.gz | meshwork restore -"));
        }
        let file = File::open(path).map_err(|error| Failure::file(path, &error).next("check the name of the file"))?;
        Ok(Self { file, name: path.to_owned(), keys })
    }

    pub(super) fn failure(&self, error: FormatError) -> Failure {
        let file = self.name.display();
        match error {
            FormatError::NoBackup => {
                Failure::usage(format!("{file} is no backup")).next("name a file that `meshwork backup` wrote")
            }
            FormatError::Newer(format) => {
                Failure::usage(format!("{file} has the format {format}, and this version reads up to {MESH_FORMAT}"))
                    .next("restore it with the version that wrote it")
            }
            FormatError::Damaged(good) => Failure::new(
                Exit::Failed,
                format!("{file} is damaged or was cut off after {good} bytes: nothing was restored"),
            )
            .next("use another copy of the file, or another backup"),
            FormatError::Io(error) => Failure::file(&self.name, &error),
        }
    }

    fn decrypted(&self) -> Result<FileReader<BufReader<&File>>, Failure> {
        (&self.file).rewind().map_err(|error| Failure::file(&self.name, &error))?;
        FileReader::new(BufReader::new(&self.file), self.keys.as_ref()).map_err(|error| match error {
            OpenError::Format(error) => self.failure(error),
            OpenError::NeedsKey(id) => {
                let lacks = if self.keys.is_some() { ", which the key file lacks" } else { "" };
                let file = self.name.display();
                Failure::usage(format!("{file} is encrypted with the key {id}{lacks}: nothing was restored"))
                    .next("pass --keys with a key file that has this key")
            }
        })
    }

    /// Reads the file from its start.
    pub(super) fn entries(&self) -> Result<FileEntries<'_>, Failure> {
        Reader::new(self.decrypted()?).map_err(|error| self.failure(error))
    }

    /// Verifies the whole file.
    pub(super) fn verify(&self, output: Output) -> Result<Inventory, Failure> {
        if self.keys.is_some() && !self.decrypted()?.is_encrypted() {
            let file = self.name.display();
            output.say(format!("warning: {file} is not encrypted, so the keys do not prove its origin"));
        }
        let (mut reader, length) = (self.entries()?, self.file.metadata().map_or(0, |file| file.len()));
        let bar = progress(output, length, "{bar:30} {bytes} of {total_bytes} checked");
        let (now, mut namespaces) = (UNIX_EPOCH.elapsed().unwrap_or_default().as_millis(), Vec::new());
        while namespaces.is_empty() || reader.next_namespace() {
            let (mut saved, mut unfinished) = (SavedNamespace::new(&reader.header), None);
            while let Some(block) = reader.block().map_err(|error| self.failure(error))? {
                block.iter().for_each(|entry| saved.add(entry, &mut unfinished, now));
                bar.set_position(reader.bytes);
            }
            namespaces.push(saved);
        }
        bar.finish_and_clear();
        Ok(Inventory { mesh: reader.mesh().cloned(), namespaces })
    }
}
