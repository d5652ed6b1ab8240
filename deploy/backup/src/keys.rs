//! The keys of a repository. Each holds the master key, encrypted with one password.
//!
//! ## Design notes
//! Restic tries only 20 keys, so a target that is added again must add none. Nor may it remove the key of the nodes,
//! which older states and other clusters use. So the nodes' password is a digest of the master key: it stays the same
//! for the life of the repository, and tells nothing about the user's password.

use serde::Deserialize;
use shoal_engine::image::digest::Hasher;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::backup::order::{Outcome, Repository};
use shoal_proto::object::backup::{Hidden, Location};

use crate::folder::{is_id, make_folder};
use crate::job::Job;
use crate::repository::{Restic, SHORT_WAIT};
use crate::restic::{Call, NEW_PASSWORD, WRONG_PASSWORD};

/// Returns the password of the nodes, and the id of its key.
pub(crate) async fn prepare(
    job: &Job,
    repository: &Repository,
    objection: Option<String>,
) -> Result<Outcome, Failure> {
    let restic = Restic::new(job, repository).await?;
    job.begin("opening the repository");
    restic.check_version().await?;
    let is_new = objection.is_none() && create(&restic, repository).await?;

    let call = Call {
        needs_bucket: !is_new,
        ..Call::brief("cat masterkey --no-lock")
    };
    let master_key = match (restic.output(&call).await, objection) {
        (Err(failure), Some(objection)) if failure.kind == ErrorKind::NotFound => {
            let location = &repository.location;
            return Err(Failure::invalid(format!(
                "{location} has no backups yet, and gets no repository with this password: {objection}"
            )));
        }
        (output, _) => output?,
    };
    let node_password = node_password(&master_key)?;

    let found = match is_new {
        true => None,
        false => find(job, repository, &node_password).await?,
    };
    let id = match found {
        Some(id) => id,
        None => add(job, repository, &node_password, "nodes").await?,
    };
    Ok(Outcome {
        id,
        node_password,
        is_new,
        is_append_only: is_append_only(job, repository).await?,
        ..Outcome::default()
    })
}

/// Returns whether the bucket refuses to delete a snapshot. No snapshot has the name that this function tries.
async fn is_append_only(job: &Job, repository: &Repository) -> Result<bool, Failure> {
    if !matches!(repository.location, Location::S3 { .. }) {
        return Ok(false);
    }
    let deleted = job
        .bucket(repository)
        .await?
        .delete(&format!("snapshots/{:064}", 0))
        .await;
    Ok(deleted.is_err_and(|failure| failure.kind == ErrorKind::PermissionDenied))
}

/// Returns whether the repository is new.
async fn create(restic: &Restic<'_>, repository: &Repository) -> Result<bool, Failure> {
    if let Location::Folder { path, .. } = &repository.location {
        make_folder(path).await?;
    }
    // Only `init` copes with a missing bucket, and it refuses to replace a repository.
    let created = restic.run(&Call::brief("init")).await?;
    if created.code != 0 && created.has_said("already") {
        return Ok(false);
    }
    created.success(repository).map(|_| true)
}

/// `master_key` is restic's JSON. No error repeats a part of it.
fn node_password(master_key: &str) -> Result<Hidden, Failure> {
    #[derive(Deserialize)]
    struct MasterKey {
        encrypt: String,
    }

    let key: MasterKey = serde_json::from_str(master_key)
        .map_err(|_| Failure::unavailable("restic has not printed the master key"))?;
    let mut hasher = Hasher::new();
    hasher.update(format!("shoal nodes {}", key.encrypt).as_bytes());
    Ok(Hidden::new(hasher.finish().hex()))
}

/// Returns the id of a key that the password opens.
pub(crate) async fn find(
    job: &Job,
    repository: &Repository,
    password: &Hidden,
) -> Result<Option<String>, Failure> {
    #[derive(Deserialize)]
    struct Key {
        id: String,
        current: bool,
    }

    let repository = &Repository {
        password: password.clone(),
        key: None,
        ..repository.clone()
    };
    let restic = Restic::new(job, repository).await?;
    job.begin("trying the keys");
    let call = Call::brief("key list --json --no-lock");
    let exit = restic.run(&call).await?;
    if exit.code == WRONG_PASSWORD {
        return Ok(None);
    }

    let keys: Vec<Key> = serde_json::from_str(&exit.success(repository)?)
        .map_err(|error| Failure::internal(&error))?;
    let current = keys.iter().find(|key| key.current);
    named(current.map_or("", |key| &key.id)).map(Some)
}

pub(crate) async fn add_for_user(
    job: &Job,
    repository: &Repository,
    password: &Hidden,
) -> Result<(), Failure> {
    if find(job, repository, password).await?.is_none() {
        add(job, repository, password, "managers").await?;
    }
    Ok(())
}

/// Returns the id of the new key. `restic key list` shows `holders` as its host.
async fn add(
    job: &Job,
    repository: &Repository,
    password: &Hidden,
    holders: &str,
) -> Result<String, Failure> {
    let restic = Restic::new(job, repository).await?;
    job.begin(format!("writing a key for the {holders}"));
    let call = Call {
        new_password: Some(password),
        ..Call::brief(&format!(
            "key add --user shoal --host {holders} --new-password-file {NEW_PASSWORD}"
        ))
    };
    named(&restic.output(&call).await?)
}

pub(crate) async fn remove(job: &Job, repository: &Repository, id: &str) -> Result<(), Failure> {
    let restic = Restic::new(job, repository).await?;
    job.begin("removing a former key");
    let call = Call::of(&format!("key remove {id}"));
    let exit = restic.run_locked(call, SHORT_WAIT).await?;
    exit.success(repository).map(drop)
}

/// Returns the id of a key in restic's output.
fn named(output: &str) -> Result<String, Failure> {
    let id = output.split_whitespace().find(|word| is_id(word));
    id.map(str::to_owned)
        .ok_or_else(|| Failure::unavailable("restic has not named the key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another digest would add a key to every repository that is added again.
    #[test]
    fn the_password_of_the_nodes_depends_only_on_the_master_key() {
        for printed in [
            r#"{"encrypt":"QQ=="}"#,
            "{\n  \"mac\": {},\n  \"encrypt\": \"QQ==\"\n}\n",
        ] {
            assert_eq!(
                node_password(printed).unwrap().reveal(),
                "231fbf5cd6168077b10ae36d0a37cf794c57cca727e19469a59ff263ed01dc1e"
            );
        }
        assert!(node_password("{}").is_err());
    }
}
