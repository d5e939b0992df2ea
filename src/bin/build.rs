//! Finds the commit that the binary is built from, and passes it to the compiler as `BUILD_COMMIT`.
//!
//! Only this package has a build script, so a new commit rebuilds no other crate. The value is empty if the commit is
//! unknown. Uncommitted changes are not noticed.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let given = env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(of_package).or_else(of_repository).unwrap_or_default();
    assert!(
        commit.is_empty() || ((7..=64).contains(&commit.len()) && commit.bytes().all(|byte| byte.is_ascii_hexdigit())),
        "BUILD_COMMIT is {commit:?}, which is no hash of a commit; set it to the output of `git rev-parse HEAD`"
    );
    println!("cargo::rustc-env=BUILD_COMMIT={commit:.7}");
}

/// `cargo package` records the commit in this file.
fn of_package() -> Option<String> {
    let text = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    text.split('"').skip_while(|word| *word != "sha1").nth(2).map(str::to_owned)
}

fn of_repository() -> Option<String> {
    // A source archive may be unpacked inside the repository of another project.
    if git(&["rev-parse", "--show-prefix"])? != "src/bin/" {
        return None;
    }
    for path in ["HEAD", "reftable"].into_iter().filter_map(git_path).filter(|path| path.exists()) {
        watch(&path);
    }
    // A packed branch has no file until its next commit, and Cargo takes a missing file for a changed one.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).and_then(|name| git_path(&name));
    if let Some(path) = branch.as_deref().and_then(|path| path.ancestors().find(|path| path.exists())) {
        watch(path);
    }
    git(&["rev-parse", "HEAD"])
}

fn watch(path: &Path) {
    println!("cargo::rerun-if-changed={}", path.display());
}

fn git_path(name: &str) -> Option<PathBuf> {
    git(&["rev-parse", "--git-path", name]).map(PathBuf::from)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}
