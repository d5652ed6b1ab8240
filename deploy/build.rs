//! Stores the git commit and the build time in the binary, as the environment variables
//! `SHOAL_GIT_COMMIT` and `SHOAL_BUILD_TIME` of the compiler. `SHOAL_RELEASE` is the version with
//! the commit, as `--version` prints them.
//!
//! Cargo runs this script again after every commit and checkout. For builds from an archive and for
//! reproducible builds, set `SHOAL_GIT_COMMIT` and `SOURCE_DATE_EPOCH` in the environment.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Length of the commit hash in dockerd's version output.
const SHOWN: usize = 7;

fn main() {
    println!("cargo::rerun-if-env-changed=SHOAL_GIT_COMMIT");
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let given = std::env::var("SHOAL_GIT_COMMIT").ok();
    let commit = given
        .or_else(|| commit_of(&git_folder()?))
        .unwrap_or_default();
    let commit = commit.get(..SHOWN).unwrap_or(&commit);
    println!("cargo::rustc-env=SHOAL_GIT_COMMIT={commit}");
    let version = env!("CARGO_PKG_VERSION");
    match commit {
        "" => println!("cargo::rustc-env=SHOAL_RELEASE={version}"),
        _ => println!("cargo::rustc-env=SHOAL_RELEASE={version} ({commit})"),
    }
    println!(
        "cargo::rustc-env=SHOAL_BUILD_TIME={}",
        build_time().unwrap_or_default()
    );

    // Tests start the unoptimised program many thousand times, and each start would relocate 650,000 addresses.
    // A fixed address helps attackers, so a release never has one.
    println!("cargo::rerun-if-env-changed=SHOAL_NO_PIE");
    let is_debug = std::env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    if is_debug && std::env::var_os("SHOAL_NO_PIE").is_some() {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

/// Returns the `.git` folder of the checkout that contains this file.
fn git_folder() -> Option<PathBuf> {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let sources = package
        .ancestors()
        .find(|folder| folder.join("Cargo.lock").exists())?;
    let git = sources.join(".git");
    if git.is_dir() {
        return Some(git);
    }
    // In a linked work tree, `.git` is a file that contains the path of the folder.
    let text = std::fs::read_to_string(&git).ok()?;
    Some(sources.join(text.strip_prefix("gitdir:")?.trim()))
}

fn commit_of(git: &Path) -> Option<String> {
    let head = read(&git.join("HEAD"))?;
    let Some(name) = head.strip_prefix("ref:").map(str::trim) else {
        return is_commit(&head);
    };
    // If the branches are packed, a commit changes neither `HEAD` nor `packed-refs`, but it changes
    // `logs/HEAD`. Reading `logs/HEAD` makes Cargo watch it.
    let _watched = read(&git.join("logs/HEAD"));
    // The branches of a linked work tree are stored in the folder of the main work tree.
    let common =
        read(&git.join("commondir")).map_or_else(|| git.to_owned(), |folder| git.join(folder));
    if let Some(commit) = read(&common.join(name)) {
        return is_commit(&commit);
    }
    let packed = read(&common.join("packed-refs"))?;
    is_commit(packed.lines().find_map(|line| line.strip_suffix(name))?)
}

/// Reads a file and makes Cargo watch it. A missing file is not watched, because Cargo would then
/// run this script at every build.
fn read(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    println!("cargo::rerun-if-changed={}", path.display());
    Some(text.trim().to_owned())
}

fn is_commit(text: &str) -> Option<String> {
    let text = text.trim();
    (text.len() >= 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| text.to_owned())
}

/// Returns the build time in seconds since 1970.
#[expect(
    clippy::disallowed_methods,
    reason = "the value is the time of the build"
)]
fn build_time() -> Option<u64> {
    let given = std::env::var("SOURCE_DATE_EPOCH")
        .ok()
        .and_then(|seconds| seconds.parse().ok());
    given.or_else(|| {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map(|passed| passed.as_secs())
            .ok()
    })
}
