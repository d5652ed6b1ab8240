//! The files that Shoal itself writes to the folder of a target.

use std::io;
use std::path::Path;

use shoal_proto::error::{Failure, chain};
use shoal_proto::object::backup::order::KeyFiles;
use tokio::io::AsyncWriteExt;

use crate::restic::ANSWER;

const MARKER: &str = "shoal-marker";
const FOLDERS: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];

fn unusable(path: &str, error: &std::io::Error) -> Failure {
    Failure::invalid(format!("cannot use the folder {path}: {}", chain(error)))
}

/// Runs a short call on a target's folder. A disk that hangs keeps the thread, which no other work then lacks.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    path: &str,
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let (sender, result) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || drop(sender.send(call())));
    thread.map_err(|error| Failure::internal(&error))?;
    let ended = tokio::time::timeout(ANSWER, result)
        .await
        .ok()
        .and_then(Result::ok);
    ended.ok_or_else(|| Failure::unavailable(format!("{path} does not answer: check its disk")))
}

pub(crate) async fn make_folder(path: &str) -> Result<(), Failure> {
    let made = tokio::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .await;
    made.map_err(|error| unusable(path, &error))
}

pub(crate) async fn mark(path: &str, token: &str, writes: bool) -> Result<(), Failure> {
    let marker = Path::new(path).join(MARKER);
    if writes {
        make_folder(path).await?;
        tokio::fs::write(&marker, token)
            .await
            .map_err(|error| unusable(path, &error))?;
    }
    if tokio::fs::read(marker)
        .await
        .is_ok_and(|found| found == token.as_bytes())
    {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "the folder {path} is not shared with the manager: mount it on all nodes, or name its node with --node"
    )))
}

/// Restic cannot remove a snapshot that it cannot read.
pub(crate) async fn remove_snapshot(path: &str, id: &str) -> Result<(), Failure> {
    let removed = tokio::fs::remove_file(Path::new(path).join("snapshots").join(id)).await;
    removed.map_err(|error| unusable(path, &error))
}

/// Returns whether the text can name a key or another file of a repository.
pub(crate) fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_key_file(name: &str) -> bool {
    name == "config" || name.strip_prefix("keys/").is_some_and(is_id)
}

/// Adds the missing files, and returns all. A manager can thus make the keys for a folder on a worker.
pub(crate) async fn exchange_keys(path: &str, files: KeyFiles) -> Result<KeyFiles, Failure> {
    make_folder(path).await?;
    exchange(Path::new(path), files)
        .await
        .map_err(|error| unusable(path, &error))
}

async fn exchange(folder: &Path, files: KeyFiles) -> io::Result<KeyFiles> {
    for name in FOLDERS {
        tokio::fs::create_dir_all(folder.join(name)).await?;
    }
    // A repository exists once it has its `config`, so the keys come first.
    for (name, content) in files.iter().rev().filter(|(name, _)| is_key_file(name)) {
        let path = folder.join(name);
        if !tokio::fs::try_exists(&path).await? {
            let partial = folder.join("shoal-partial");
            let mut file = tokio::fs::File::create(&partial).await?;
            file.write_all(content).await?;
            file.flush().await?;
            file.sync_all().await?;
            tokio::fs::rename(partial, &path).await?;
            tokio::fs::File::open(path.parent().unwrap_or(folder))
                .await?
                .sync_all()
                .await?;
        }
    }

    let mut names = vec!["config".to_owned()];
    let mut keys = tokio::fs::read_dir(folder.join("keys")).await?;
    while let Some(entry) = keys.next_entry().await? {
        names.push(format!("keys/{}", entry.file_name().display()));
    }
    let mut all = KeyFiles::new();
    for name in names.into_iter().filter(|name| is_key_file(name)) {
        match tokio::fs::read(folder.join(&name)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            content => drop(all.insert(name, content?)),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_replace_nothing_and_stay_inside_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let path = &format!("{}/shelf", folder.path().display());
        let key = format!("keys/{}", "a".repeat(64));
        let first = KeyFiles::from([("config".into(), vec![1]), (key, vec![2])]);
        assert_eq!(exchange_keys(path, first.clone()).await.unwrap(), first);

        let second = KeyFiles::from([("config".into(), vec![3]), ("../outside".into(), vec![4])]);
        assert_eq!(exchange_keys(path, second).await.unwrap(), first);
        assert!(!folder.path().join("outside").exists());
    }

    #[tokio::test]
    async fn a_folder_counts_as_shared_only_with_the_present_marker() {
        let folder = tempfile::tempdir().unwrap();
        let path = &format!("{}/new", folder.path().display());
        assert!(mark(path, "one", false).await.is_err());
        mark(path, "one", true).await.unwrap();
        mark(path, "one", false).await.unwrap();
        let failure = mark(path, "two", false).await.unwrap_err();
        assert!(failure.message.contains("--node"), "{failure}");
    }
}
