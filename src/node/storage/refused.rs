//! Writes the values that the owners have refused in a handback to backup files, in `data_dir/refused/`.
//!
//! Each shard writes one file for each namespace, encrypted if the node has keys. A file gets its name once it is
//! complete and synced. The node never deletes such a file, and never reads its values.
//!
//! A shard never waits for the disk: a short-lived thread writes each batch.

use super::atomic_file;
use crate::keyring::{Keyring, OldCopies};
use meshwork_core::{
    namespace::Namespace,
    outbox::{AsideCommand, AsideState, RefusedPart, RefusedValue},
    time::Wall,
    value::{Stream, Typed},
};
use meshwork_transport::backup::{
    encrypted::{self, FileWriter},
    format::{Content, Entry, Header, Writer},
};
use std::{
    collections::{BTreeMap, btree_map},
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
};

/// The folder of the files, in `data_dir`.
pub(super) const FOLDER: &str = "refused";

/// Where and how the files of one shard are written.
#[derive(Clone, Debug)]
pub(crate) struct RefusedTarget {
    pub(crate) data_dir: PathBuf,
    pub(crate) cluster: String,
    pub(crate) shard: u16,
    pub(crate) keyring: Option<Arc<Keyring>>,
}

/// An `AsideCommand` that owns its bytes.
enum Step {
    Begin(Wall),
    Add(Box<Namespace>, Entry),
    /// A page that cannot be decoded.
    Malformed,
    Complete {
        lacks_values: bool,
    },
}

/// A shard's side of its files.
pub(crate) struct RefusedFiles {
    target: RefusedTarget,
    queued: Vec<Step>,
    /// `None`: `thread` has them, or has failed.
    files: Option<OpenFiles>,
    thread: Option<JoinHandle<Option<OpenFiles>>>,
}

impl RefusedFiles {
    pub(crate) fn new(target: RefusedTarget) -> Self {
        Self { target, queued: Vec::new(), files: None, thread: None }
    }

    /// See `ShardOutbox::set_aside`.
    pub(crate) fn push(&mut self, command: &AsideCommand<'_>) {
        self.queued.push(match *command {
            AsideCommand::Begin(name) => Step::Begin(name),
            AsideCommand::Add(value) => {
                entry_of(value).map_or(Step::Malformed, |entry| Step::Add(value.namespace.clone().into(), entry))
            }
            AsideCommand::Complete { lacks_values } => Step::Complete { lacks_values },
        });
    }

    /// See `ShardOutbox::poll_set_aside`.
    pub(crate) fn poll(&mut self) -> AsideState {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            self.files = thread.join().ok().flatten();
        }
        if self.thread.is_none() && !self.queued.is_empty() {
            let (target, files, steps) = (self.target.clone(), self.files.take(), std::mem::take(&mut self.queued));
            let subscriber = tracing::dispatcher::get_default(Clone::clone);
            let write = move || tracing::dispatcher::with_default(&subscriber, || write(&target, files, steps));
            let spawned = thread::Builder::new().name("store-refused".to_owned()).spawn(write);
            self.thread = spawned.inspect_err(|error| log_failure(&self.target, error)).ok();
        }
        match (&self.thread, &self.files) {
            (Some(_), _) => AsideState::Writing,
            (None, Some(_)) => AsideState::Written,
            (None, None) => AsideState::Failed,
        }
    }
}

fn entry_of(RefusedValue { key, expires_at, part, .. }: RefusedValue<'_>) -> Option<Entry> {
    let (content, continues) = match part {
        RefusedPart::Whole(value) => (Content::of(value), false),
        RefusedPart::Page { page, cursors, continues } => {
            let cursors = cursors.map_or(Some(None), |page| Typed::decode(page).map(Some))?;
            (Content::of_page(&Typed::decode(page)?, cursors.as_ref().and_then(Stream::new)), continues)
        }
    };
    Some(Entry { key: key.to_vec(), expires_at: expires_at.map(|at| at.0), content, continues })
}

/// Takes the steps. Returns `None` after a failure, until the next `Step::Begin`.
fn write(target: &RefusedTarget, mut files: Option<OpenFiles>, steps: Vec<Step>) -> Option<OpenFiles> {
    let last = steps.len() - 1;
    for (at, step) in steps.into_iter().enumerate() {
        let result = match (step, &mut files) {
            (Step::Begin(name), files) => {
                // Dropping the earlier files removes the incomplete ones.
                *files = Some(OpenFiles { target: target.clone(), name, writers: BTreeMap::new() });
                Ok(())
            }
            (_, None) => Ok(()),
            (Step::Add(namespace, entry), Some(files)) => files.add(*namespace, &entry, at == last),
            (Step::Malformed, Some(_)) => Err(io::Error::other("a page of a collection is malformed")),
            (Step::Complete { lacks_values }, Some(files)) => files.complete(lacks_values),
        };
        if let Err(error) = result {
            log_failure(target, &error);
            files = None;
        }
    }
    files
}

fn log_failure(target: &RefusedTarget, error: &io::Error) {
    let folder = target.data_dir.join(FOLDER).display().to_string();
    tracing::error!(folder, %error, "refused values cannot be set aside; make room on the disk, or repair it");
}

/// The incomplete files of a handback, by the `stem` of their namespaces.
struct OpenFiles {
    target: RefusedTarget,
    name: Wall,
    writers: BTreeMap<String, Writer<FileWriter<File>>>,
}

impl OpenFiles {
    /// The path of an incomplete file. Its name has no time, so the next handback overwrites it after a crash.
    fn partial(&self, stem: &str) -> PathBuf {
        self.target.data_dir.join(FOLDER).join(format!("{stem}-{}.partial", self.target.shard))
    }

    /// `ends_batch`: all buffered entries are written, which bounds the memory.
    fn add(&mut self, namespace: Namespace, entry: &Entry, ends_batch: bool) -> io::Result<()> {
        let stem = stem(&namespace);
        let path = self.partial(&stem);
        let writer = match self.writers.entry(stem) {
            btree_map::Entry::Occupied(open) => open.into_mut(),
            btree_map::Entry::Vacant(vacant) => {
                let created = create(&self.target, &path, namespace, self.name);
                vacant.insert(created.inspect_err(|_| drop(fs::remove_file(&path)))?)
            }
        };
        writer.add(entry)?;
        if ends_batch { self.writers.values_mut().try_for_each(Writer::flush) } else { Ok(()) }
    }

    fn complete(&mut self, lacks_values: bool) -> io::Result<()> {
        let (time, shard, suffix) = (self.name.0, self.target.shard, if lacks_values { "-incomplete" } else { "" });
        if lacks_values {
            tracing::error!(shard, "some refused values cannot be set aside, because the disk does not return them");
        }
        while let Some((stem, writer)) = self.writers.pop_first() {
            let (partial, values) = (self.partial(&stem), writer.entries);
            let path = partial.with_file_name(format!("{stem}-{time}-{shard}{suffix}.backup"));
            let synced = writer.end().and_then(FileWriter::end).and_then(|file| file.sync_all());
            let renamed = synced.and_then(|()| atomic_file::rename(&partial, &path));
            renamed.inspect_err(|_| drop(fs::remove_file(&partial)))?;
            tracing::warn!(
                target: "meshwork::audit",
                values,
                file = %path.display(),
                "refused values are set aside; to see them, run `meshwork restore FILE --namespace NEW`, with \
                 `--keys` if the node encrypts"
            );
        }
        Ok(())
    }
}

impl Drop for OpenFiles {
    fn drop(&mut self) {
        for stem in self.writers.keys() {
            // A file that stays is overwritten by the next handback.
            let _ = fs::remove_file(self.partial(stem));
        }
    }
}

/// The start of the file names of a namespace. Its name may have any characters, and the id keeps two stems apart.
fn stem(namespace: &Namespace) -> String {
    let is_plain = |character: char| matches!(character, 'a'..='z' | '0'..='9' | '-' | '_');
    let plain = namespace.name.to_ascii_lowercase().replace(|character| !is_plain(character), "_");
    if plain == namespace.name { plain } else { format!("{plain}~{:08x}", namespace.id().0) }
}

fn create(
    target: &RefusedTarget,
    path: &Path,
    namespace: Namespace,
    name: Wall,
) -> io::Result<Writer<FileWriter<File>>> {
    DirBuilder::new().recursive(true).mode(0o700).create(target.data_dir.join(FOLDER))?;
    File::open(&target.data_dir)?.sync_all()?;
    let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    let keys = target.keyring.as_ref().map(|keyring| keyring.keys());
    let header = Header { is_refused: true, ..Header::new(namespace, target.cluster.clone(), name.0 / 1_000) };
    Writer::new(FileWriter::new(file, keys.as_deref())?, &header)
}

/// Counts the complete files, so that `status` reports plain ones, and the keys that the others need.
pub(super) fn count(data_dir: &Path, copies: &mut OldCopies) {
    let paths = fs::read_dir(data_dir.join(FOLDER)).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "backup")) {
        copies.add(File::open(path).ok().and_then(encrypted::wrapped_key).as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::stats::ShardStats;
    use meshwork_transport::at_rest::Keys;
    use meshwork_transport::backup::{encrypted::FileReader, format::Reader};

    const COMPLETE: AsideCommand<'_> = AsideCommand::Complete { lacks_values: false };

    fn run(files: &mut RefusedFiles, commands: &[AsideCommand<'_>]) -> AsideState {
        commands.iter().for_each(|command| files.push(command));
        assert_eq!(files.poll(), AsideState::Writing);
        files.files = files.thread.take().unwrap().join().unwrap();
        files.poll()
    }

    fn add<'a>(namespace: &'a Namespace, key: &'a str) -> AsideCommand<'a> {
        let part = RefusedPart::Whole(b"secret");
        AsideCommand::Add(RefusedValue { namespace, key: key.as_bytes(), expires_at: Some(Wall(9)), part })
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir.join(FOLDER)).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn a_file_is_an_encrypted_backup_whose_key_counts_as_in_use_after_a_rotation() {
        let (dir, users) = (tempfile::tempdir().unwrap(), Namespace::new("users"));
        let (key_file, line) = (dir.path().join("keys"), Keys::draw_line().unwrap().1);
        fs::write(&key_file, &line).unwrap();
        let keyring = Arc::new(Keyring::open(&key_file).unwrap());
        let (data_dir, cluster) = (dir.path().to_owned(), "c".to_owned());
        let mut files =
            RefusedFiles::new(RefusedTarget { data_dir, cluster, shard: 1, keyring: Some(keyring.clone()) });
        assert_eq!(run(&mut files, &[AsideCommand::Begin(Wall(7_000)), add(&users, "a")]), AsideState::Written);
        assert_eq!(names(dir.path()), ["users-1.partial"]);
        assert_eq!(run(&mut files, &[add(&users, "b"), COMPLETE]), AsideState::Written);
        assert_eq!(names(dir.path()), ["users-7000-1.backup"]);

        let bytes = fs::read(dir.path().join("refused/users-7000-1.backup")).unwrap();
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        let mut reader = Reader::new(FileReader::new(&bytes[..], Some(&keyring.keys())).unwrap()).unwrap();
        let entries: Vec<Entry> = std::iter::from_fn(|| reader.block().unwrap()).flatten().collect();
        let content = Content::String(b"secret".to_vec());
        let entry =
            |key: &str| Entry { key: key.into(), expires_at: Some(9), content: content.clone(), continues: false };
        assert!(reader.header.is_refused);
        assert_eq!((entries, reader.header.namespace), (vec![entry("a"), entry("b")], users));

        fs::write(&key_file, format!("{}\n{line}", Keys::draw_line().unwrap().1)).unwrap();
        keyring.reload(&key_file);
        let (mut copies, mut stats) = (OldCopies::default(), ShardStats::default());
        count(dir.path(), &mut copies);
        keyring.set_old_copies("store", copies);
        keyring.report(&mut stats);
        assert_eq!((stats.encryption_old_keys_of_copies, stats.encryption_plain_copies), (1, 0));
    }

    #[test]
    fn any_namespace_gets_a_file_in_the_folder_and_an_incomplete_file_replaces_no_whole_one() {
        let dir = tempfile::tempdir().unwrap();
        let (data_dir, cluster) = (dir.path().to_owned(), "c".to_owned());
        let mut files = RefusedFiles::new(RefusedTarget { data_dir, cluster, shard: 0, keyring: None });
        let namespaces = ["a/b", "a_b", "A/b", "../c", &"é".repeat(64)].map(Namespace::new);
        for lacks_values in [false, true] {
            let mut commands = vec![AsideCommand::Begin(Wall(1))];
            commands.extend(namespaces.iter().map(|namespace| add(namespace, "key")));
            commands.push(AsideCommand::Complete { lacks_values });
            assert_eq!(run(&mut files, &commands), AsideState::Written);
        }
        assert_eq!((names(dir.path()).len(), fs::read_dir(dir.path()).unwrap().count()), (10, 1));
        assert!(names(dir.path()).contains(&"a_b-1-0-incomplete.backup".to_owned()));
    }

    #[test]
    fn a_failure_lasts_until_the_next_handback_and_leaves_no_incomplete_file() {
        let (dir, [users, carts]) = (tempfile::tempdir().unwrap(), ["users", "carts"].map(Namespace::new));
        let (data_dir, cluster) = (dir.path().to_owned(), "c".to_owned());
        let mut files = RefusedFiles::new(RefusedTarget { data_dir, cluster, shard: 0, keyring: None });
        let obstacle = dir.path().join("refused/carts-0.partial");
        fs::create_dir_all(&obstacle).unwrap();
        let commands = [AsideCommand::Begin(Wall(1)), add(&users, "a"), add(&carts, "b"), COMPLETE];
        assert_eq!(run(&mut files, &commands[..3]), AsideState::Failed);
        fs::remove_dir(&obstacle).unwrap();
        assert_eq!(run(&mut files, &commands[2..]), AsideState::Failed);
        assert_eq!(names(dir.path()), [""; 0]);
        assert_eq!(run(&mut files, &commands), AsideState::Written);
        assert_eq!(names(dir.path()), ["carts-1-0.backup", "users-1-0.backup"]);
    }
}
