//! Contexts: named meshes with their seeds and certificate paths, as in `kubectl`, so that commands need no flags.
//!
//! They are stored in one TOML file under `$XDG_CONFIG_HOME/meshwork` or `~/.config/meshwork`, which is replaced
//! atomically. The file holds paths, never private keys.
//!
//! `dev` writes the context `dev`, and makes it current if no other context is. On exit it removes that context, unless
//! a later `dev` has overwritten it. It restores the context of an earlier `dev` that still runs. `dev -- COMMAND` does
//! not need a context, so it never overwrites that of a running `dev`. With `--regions`, the same holds for the context
//! of each region, such as `dev-us`.

use crate::args::ClientArgs;
use crate::atomic_file;
use crate::error::{Exit, Failure};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{SocketAddr, UdpSocket},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// How to reach one mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    /// Addresses as host:port.
    pub(crate) seeds: Vec<String>,
    /// The authority's certificate.
    pub(crate) ca: PathBuf,
    /// The client's certificate.
    pub(crate) cert: PathBuf,
    /// The client's private key.
    pub(crate) key: PathBuf,
}

impl Context {
    /// Whether this mesh of `dev` appears to be running. A killed one leaves its context behind, but frees its ports.
    fn is_running(&self) -> bool {
        let is_free = |seed: &String| seed.parse::<SocketAddr>().is_ok_and(|seed| UdpSocket::bind(seed).is_ok());
        self.ca.exists() && !self.seeds.iter().any(is_free)
    }

    /// Whether this is a running mesh of `dev`, and another than `own`.
    fn runs_beside(&self, own: &Self) -> bool {
        !self.seeds.iter().any(|seed| own.seeds.contains(seed)) && self.is_running()
    }
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(Failure::file(path, &error)),
        };
        toml::from_str(&text).map_err(|error| {
            Failure::usage(format!("{}: {error}", path.display()))
                .next("correct the file, or delete it to start with an empty one")
        })
    }

    /// Writes a temporary file and renames it, so that a reader never sees a partial file.
    pub(crate) fn store(&self, path: &Path) -> Result<(), Failure> {
        let directory = path.parent().expect("the path ends in a directory and a name");
        let text = toml::to_string(self).map_err(|error| Failure::new(Exit::Failed, error))?;
        let written = std::fs::create_dir_all(directory)
            .and_then(|()| atomic_file::replace(path, &text))
            .and_then(|()| std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)));
        written.map_err(|error| Failure::file(path, &error))
    }
}

/// The path of the file; `None` if there is no home directory.
fn path() -> Option<PathBuf> {
    path_under(std::env::var_os("XDG_CONFIG_HOME"), std::env::home_dir())
}

fn path_under(xdg: Option<std::ffi::OsString>, home: Option<PathBuf>) -> Option<PathBuf> {
    let base = match xdg.filter(|xdg| Path::new(xdg).is_absolute()) {
        Some(xdg) => PathBuf::from(xdg),
        None => home.filter(|home| !home.as_os_str().is_empty())?.join(".config"),
    };
    Some(base.join("meshwork").join("contexts.toml"))
}

pub(crate) fn known_path() -> Result<PathBuf, Failure> {
    path().ok_or_else(|| {
        Failure::usage("there is no place for contexts: neither XDG_CONFIG_HOME nor HOME is set")
            .next("set one of them, or give --seeds --ca --cert --key")
    })
}

/// The mesh that `args` name: each value from its flag or variable, else from the context.
pub(crate) fn resolve(args: &ClientArgs) -> Result<Context, Failure> {
    resolve_with(args, ["--seeds", "--ca"])
}

/// As `resolve`, for a command that has other names for the flags `--seeds` and `--ca`.
pub(crate) fn resolve_with(args: &ClientArgs, [seeds, ca]: [&'static str; 2]) -> Result<Context, Failure> {
    let renamed = |text: &str| text.replace("--seeds", seeds).replace("--ca", ca);
    let words = || std::env::args_os().take_while(|word| word != "--");
    let is_given = |flag: &str| words().any(|word| word.to_string_lossy().split('=').next() == Some(&renamed(flag)));
    let mut args = args.clone();
    // Inside `dev -- COMMAND`, the name `dev` means that command's mesh while the variables still point to it. The file
    // may hold the context of another `dev`.
    if std::env::var_os(INSIDE_DEV).is_some_and(|own| std::env::var_os("MESHWORK_SEEDS") == Some(own)) {
        args.context = args.context.filter(|name| name != DEV);
    }
    let args = &flags_first(args, is_given);
    if let (false, Some(ca), Some(cert), Some(key)) = (args.seeds.is_empty(), &args.ca, &args.cert, &args.key) {
        return Ok(Context { seeds: args.seeds.clone(), ca: ca.clone(), cert: cert.clone(), key: key.clone() });
    }
    let mut contexts = path().map(|path| Contexts::load(&path)).transpose()?.unwrap_or_default();
    contexts.contexts.extend(args.context.as_ref().and_then(|name| Some((name.clone(), of_dev_region(name)?))));
    choose(args, &contexts).map_err(|failure| Failure {
        what: renamed(&failure.what),
        next: failure.next.as_deref().map(renamed),
        ..failure
    })
}

/// Inside `dev --regions 2 -- COMMAND`, a context such as `dev-us` means that command's region, whatever the file has.
fn of_dev_region(name: &str) -> Option<Context> {
    std::env::var_os(INSIDE_DEV)?;
    let region = name.strip_prefix(DEV)?.strip_prefix('-')?;
    let read = |setting: &str| std::env::var_os(region_variable(region, setting));
    let seeds = read("SEEDS")?.to_str()?.split(',').map(str::to_owned).collect();
    Some(Context { seeds, ca: read("CA")?.into(), cert: read("CERT")?.into(), key: read("KEY")?.into() })
}

/// The variable in which `dev` passes a setting of a region to its command, such as `MESHWORK_US_SEEDS`.
pub(crate) fn region_variable(region: &str, setting: &str) -> String {
    format!("MESHWORK_{}_{setting}", region.to_uppercase())
}

/// A context that is named on the command line takes precedence over the variables, which may name another mesh.
fn flags_first(mut args: ClientArgs, is_given: impl Fn(&str) -> bool) -> ClientArgs {
    if args.context.is_some() && is_given("--context") {
        if !is_given("--seeds") {
            args.seeds.clear();
        }
        for (file, flag) in [(&mut args.ca, "--ca"), (&mut args.cert, "--cert"), (&mut args.key, "--key")] {
            *file = file.take().filter(|_| is_given(flag));
        }
    }
    args
}

fn choose(args: &ClientArgs, contexts: &Contexts) -> Result<Context, Failure> {
    let name = args.context.as_ref().or(contexts.current.as_ref());
    let context = name.and_then(|name| contexts.contexts.get(name));
    if let (Some(name), None) = (&args.context, context) {
        return Err(Failure::usage(format!("there is no context {name:?}")).next("`meshwork context ls` lists them"));
    }
    // The manual's commands for a mesh of `dev` name no context, and must not change another mesh.
    if let Some(current) = name.filter(|name| args.context.is_none() && args.seeds.is_empty() && !is_of_dev(name))
        && contexts.contexts.get(DEV).is_some_and(Context::is_running)
    {
        return Err(Failure::usage(format!("`meshwork dev` is running, and the current context is {current:?}"))
            .next(format!("say which mesh you mean: add --context {DEV} or --context {current}")));
    }
    let file = |given: &Option<PathBuf>, of: fn(&Context) -> &PathBuf, flag: &str| {
        given.clone().or_else(|| context.map(|context| of(context).clone())).ok_or_else(|| {
            Failure::usage(format!("{flag} is not given, and there is no current context"))
                .next("start a mesh with `meshwork dev`, or give --seeds --ca --cert --key, or `meshwork context add`")
        })
    };
    let seeds = match (args.seeds.is_empty(), context) {
        (false, _) => args.seeds.clone(),
        (true, Some(context)) => context.seeds.clone(),
        (true, None) => {
            return Err(Failure::usage("no mesh is named: --seeds is not given, and there is no current context")
                .next(
                    "start a mesh with `meshwork dev`, or give --seeds --ca --cert --key, or `meshwork context add`",
                ));
        }
    };
    Ok(Context {
        seeds,
        ca: file(&args.ca, |context| &context.ca, "--ca")?,
        cert: file(&args.cert, |context| &context.cert, "--cert")?,
        key: file(&args.key, |context| &context.key, "--key")?,
    })
}

/// Whether a context is that of `dev`, or of one of its regions.
fn is_of_dev(name: &str) -> bool {
    name.strip_prefix(DEV).is_some_and(|rest| matches!(rest, "" | "-eu" | "-us" | "-ap"))
}

/// Makes a new mesh the current context, and returns the context's name. It is `cluster`, with a number if another mesh
/// has that name. A context that this mesh has already only gets the new seeds.
pub(crate) fn add_current(cluster: &str, context: Context) -> Result<String, Failure> {
    let path = known_path()?;
    let _lock = lock_directory_of(&path);
    let mut contexts = Contexts::load(&path)?;
    let authority = |context: &Context| std::fs::read(&context.ca).ok();
    let is_same_mesh = |known: &Context| authority(known) == authority(&context);
    let mut names = std::iter::once(cluster.to_owned()).chain((2..u32::MAX).map(|at| format!("{cluster}-{at}")));
    // `dev` overwrites its own context.
    let name = names.find(|name| name != DEV && contexts.contexts.get(name).is_none_or(is_same_mesh));
    let name = name.expect("there are fewer contexts than numbers");
    // A context with the same CA path is of an earlier node in that directory.
    match contexts.contexts.get_mut(&name).filter(|known| known.ca != context.ca) {
        Some(known) => {
            known.seeds.retain(|seed| !context.seeds.contains(seed));
            known.seeds.extend(context.seeds);
        }
        None => drop(contexts.contexts.insert(name.clone(), context)),
    }
    contexts.current = Some(name.clone());
    contexts.store(&path)?;
    Ok(name)
}

/// Adds a node's address to the contexts that use its certificate, and lack that address.
pub(crate) fn add_own_seed(cert: &Path, address: &str) -> Result<(), Failure> {
    let Some(path) = path().filter(|path| path.exists()) else { return Ok(()) };
    let _lock = lock_directory_of(&path);
    let mut contexts = Contexts::load(&path)?;
    let before = contexts.clone();
    let lacking =
        contexts.contexts.values_mut().filter(|it| it.cert == cert && !it.seeds.iter().any(|it| it == address));
    lacking.for_each(|context| context.seeds.insert(0, address.to_owned()));
    if contexts == before { Ok(()) } else { contexts.store(&path) }
}

/// Nodes that share a home directory may change the file at the same time. Not every file system has locks.
fn lock_directory_of(path: &Path) -> std::io::Result<std::fs::File> {
    let directory = path.parent().expect("the path ends in a directory and a name");
    let lock = std::fs::create_dir_all(directory).and_then(|()| std::fs::File::open(directory));
    lock.and_then(|lock| lock.lock().map(|()| lock))
}

/// The context of a running `dev`. Dropping it removes the context from the file.
pub(crate) struct DevContext {
    path: PathBuf,
    name: String,
    context: Context,
    /// Whether it became the current one.
    pub(crate) current: bool,
}

/// The name of `dev`'s context.
pub(crate) const DEV: &str = "dev";
/// The variable that `dev` sets for its command: the seeds of its mesh.
pub(crate) const INSIDE_DEV: &str = "MESHWORK_DEV";

/// Writes a context of `dev`. Returns `None` if there is no home directory, or if another running `dev` has the
/// context. Unless the mesh `is_for_terminals`, that also holds if another context is current.
pub(crate) fn write_dev_context(
    name: &str,
    context: Context,
    is_for_terminals: bool,
) -> Result<Option<DevContext>, Failure> {
    path().map_or(Ok(None), |path| write_dev_context_at(path, name, context, is_for_terminals))
}

fn write_dev_context_at(
    path: PathBuf,
    name: &str,
    context: Context,
    is_for_terminals: bool,
) -> Result<Option<DevContext>, Failure> {
    let mut contexts = Contexts::load(&path)?;
    let is_taken = contexts.contexts.get(name).is_some_and(|other| other.runs_beside(&context));
    if is_taken || !is_for_terminals && contexts.current.as_deref().is_some_and(|current| !is_of_dev(current)) {
        return Ok(None);
    }
    contexts.contexts.insert(name.to_owned(), context.clone());
    let current = name == DEV && contexts.current.get_or_insert_with(|| DEV.to_owned()) == DEV;
    contexts.store(&path)?;
    Ok(Some(DevContext { path, name: name.to_owned(), context, current }))
}

impl Drop for DevContext {
    fn drop(&mut self) {
        // Best effort: a stale context only causes a clear connection error.
        let Ok(mut contexts) = Contexts::load(&self.path) else { return };
        if contexts.contexts.get(&self.name) == Some(&self.context) {
            contexts.contexts.remove(&self.name);
            contexts.current = contexts.current.filter(|current| *current != self.name);
            let _ = contexts.store(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(seed: &str) -> Context {
        Context {
            seeds: vec![seed.to_owned()],
            ca: "/c/ca.pem".into(),
            cert: "/c/me.pem".into(),
            key: "/c/me.key".into(),
        }
    }

    #[test]
    fn flags_go_before_the_context_and_the_context_fills_the_rest() {
        let contexts = Contexts { current: Some("a".into()), contexts: BTreeMap::from([("a".into(), context("a:1"))]) };
        let args = ClientArgs { seeds: vec!["b:2".into()], ..ClientArgs::default() };
        let chosen = choose(&args, &contexts).unwrap();
        assert_eq!((chosen.seeds, chosen.ca), (vec!["b:2".to_owned()], PathBuf::from("/c/ca.pem")));
        let other = ClientArgs { context: Some("zzz".into()), ..ClientArgs::default() };
        assert!(choose(&other, &contexts).unwrap_err().what.contains("zzz"));
        let none = choose(&ClientArgs::default(), &Contexts::default()).unwrap_err();
        assert!(none.to_string().contains("meshwork dev"), "{none}");
    }

    #[test]
    fn a_context_that_a_flag_names_takes_precedence_over_the_variables() {
        let args = ClientArgs {
            seeds: vec!["prod-0:7400".to_owned()],
            ca: Some("prod.pem".into()),
            cert: Some("mine.pem".into()),
            context: Some("dev".to_owned()),
            ..ClientArgs::default()
        };
        let named = flags_first(args.clone(), |flag| ["--context", "--cert"].contains(&flag));
        assert_eq!((named.seeds.len(), &named.ca, named.cert.is_some()), (0, &None, true));
        assert_eq!(flags_first(args, |_| false).seeds.len(), 1);
    }

    #[test]
    fn a_lent_context_is_taken_away_again_and_a_users_choice_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("meshwork").join("contexts.toml");
        let write =
            |context, is_for_terminals| write_dev_context_at(path.clone(), DEV, context, is_for_terminals).unwrap();
        let alive = Context { ca: directory.path().to_owned(), ..context("a:3") };
        let first = write(alive.clone(), true).unwrap();
        assert!(first.current);
        assert!(write(context("a:4"), true).is_none(), "a second dev leaves the context to the first");
        assert_eq!(Contexts::load(&path).unwrap().contexts[DEV], alive);
        drop(first);
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());

        let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        std::mem::forget(write(Context { seeds: vec![port.to_string()], ..alive.clone() }, true));
        drop(write(context("a:5"), true).unwrap());
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default(), "a killed one loses its context");

        let mine =
            Contexts { current: Some("prod".into()), contexts: BTreeMap::from([("prod".into(), context("p:1"))]) };
        mine.store(&path).unwrap();
        assert!(write(alive.clone(), false).is_none(), "a mesh for one command disturbs no other terminal");
        let dev_context = write(alive, true).unwrap();
        assert!(!dev_context.current, "the user's choice is not overridden");
        let choose = |name: Option<&str>| {
            let args = ClientArgs { context: name.map(str::to_owned), ..ClientArgs::default() };
            choose(&args, &Contexts::load(&path).unwrap()).map(|it| it.seeds.concat())
        };
        assert!(choose(None).unwrap_err().to_string().contains("--context dev or --context prod"));
        assert_eq!([Some("prod"), Some(DEV)].map(|name| choose(name).unwrap()), ["p:1", "a:3"]);
        drop(dev_context);
        assert_eq!((Contexts::load(&path).unwrap(), choose(None).unwrap()), (mine, "p:1".to_owned()));
    }

    #[test]
    fn a_mesh_runs_while_its_certificates_are_there_and_its_ports_are_taken() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (own, mut other) = (context("127.0.0.1:1"), context(&socket.local_addr().unwrap().to_string()));
        assert!(!other.runs_beside(&own), "its certificates are gone");
        other.ca = std::env::temp_dir();
        assert!(other.runs_beside(&own) && !other.runs_beside(&other));
        drop(socket);
        assert!(!other.runs_beside(&own), "its port is free");
    }

    #[test]
    fn without_a_home_there_is_no_place_and_a_relative_one_is_ignored() {
        assert_eq!(path_under(None, None), None);
        assert_eq!(path_under(Some("".into()), Some("/h".into())), Some("/h/.config/meshwork/contexts.toml".into()));
        assert_eq!(path_under(Some("/x".into()), None), Some("/x/meshwork/contexts.toml".into()));
    }
}
