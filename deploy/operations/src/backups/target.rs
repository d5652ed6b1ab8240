//! Adds and lists targets.

use std::path::Path;
use std::sync::Arc;

use futures::future::try_join_all;
use shoal_api_types::{BackupAccess, BackupTarget, NewBackupTarget};
use shoal_backup::{Order, Repository};
use shoal_kit::entropy::Entropy;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{Nodes, Reporter, compare, repository, repository_id};
use shoal_manager_core::data::backups::Subject;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::object::backup::check::Checks;
use shoal_proto::object::backup::{
    BackupRequest, Chore, DEFAULT_IMAGE, DEFAULT_SCHEDULE, Hidden, Location, Target,
};
use shoal_proto::spec::{RegistryAuth, Retention, ServiceSpec};

use super::Backups;
use super::default_target::is_chosen;
use super::keys::Keys;
use super::password::{check_password, objection};

/// `node` has the folder; `None` if all nodes share it.
pub(super) fn location(access: &BackupAccess, node: Option<NodeId>) -> Result<Location, Failure> {
    let text = access.location.trim_end_matches('/');
    let keys = [&access.access_key_id, &access.secret_access_key].map(Hidden::reveal);
    let refuse = |reason: &str| Err(Failure::invalid(reason));
    if [text, keys[0], keys[1], &access.region]
        .iter()
        .any(|one| one.contains(char::is_control))
    {
        return refuse("the place and the keys of a target cannot have control characters");
    }

    match text.strip_prefix("s3:") {
        None if text.starts_with('/') => Ok(Location::Folder {
            path: text.to_owned(),
            node,
        }),
        None => {
            refuse("a target is s3:https://SERVER/BUCKET, or the absolute path of a folder below /")
        }
        Some(url) if url.contains('@') => {
            refuse("the address of a target is no secret: give the keys with --keys-file")
        }
        Some(url)
            if url.starts_with('/')
                || !url
                    .rsplit("://")
                    .next()
                    .is_some_and(|rest| rest.contains('/')) =>
        {
            refuse(
                "the address has to name a server and a bucket, as in s3:https://s3.example.com/backups",
            )
        }
        Some(_) if node.is_some() => refuse("only a folder has a node"),
        Some(_) if keys.contains(&"") => {
            refuse("S3 needs an access key and its secret: give them with --keys-file")
        }
        Some(url) => Ok(Location::S3 {
            url: url.to_owned(),
            region: access.region.clone(),
            key_id: quoted(keys[0]),
            key: quoted(keys[1]),
        }),
    }
}

/// Restic would end a bare value at `#` or `;`. It takes everything between the first and the last backtick as it is.
/// The quotes are stored, so nodes of every release write the same file of credentials.
fn quoted(key: &str) -> Hidden {
    Hidden::new(format!("`{key}`"))
}

/// Returns restic's extended options. Those of other back ends could run a program, so only S3 and folders have any.
pub(super) fn options(access: &BackupAccess) -> Result<Vec<String>, Failure> {
    let prefix = if access.location.starts_with("s3:") {
        "s3."
    } else {
        "local."
    };
    let is_valid = |option: &&String| {
        let key = option
            .split_once('=')
            .and_then(|(key, _)| key.strip_prefix(prefix));
        key.is_some_and(|key| !key.is_empty()) && !option.contains(char::is_control)
    };
    match access.options.iter().find(|option| !is_valid(option)) {
        None => Ok(access.options.clone()),
        Some(option) => Err(Failure::invalid(format!(
            "invalid value {option:?} of --option: expected {prefix}KEY=VALUE, as `restic options` lists them"
        ))),
    }
}

fn checks(text: &str) -> Result<Checks, Failure> {
    match text {
        "" => Ok(Checks::Data),
        _ => text.parse().map_err(|_| {
            Failure::invalid(format!(
                "invalid value {text:?} of --check: expected data, structure or none"
            ))
        }),
    }
}

pub(super) fn or_default<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

fn random_text() -> String {
    let entropy = Entropy::from_system();
    std::array::from_fn::<_, 4, _>(|_| format!("{:016x}", entropy.next_u64())).concat()
}

impl Backups {
    /// The caller must not drop the future, because a target that fails its test has to be removed.
    pub async fn add_target(
        &self,
        manager: &ManagerHandle,
        wanted: NewBackupTarget,
        node: Option<NodeId>,
        auth: RegistryAuth,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let name = &wanted.name;
        let reporter = &reporter.about(name);
        let before = manager.read().await?;
        if wanted.all_services == Some(true) {
            before.require(Feature::Backups, "--all-services")?;
        }
        let target = Box::pin(self.untested(manager, &wanted, node, auth, reporter)).await?;
        let nodes = self.nodes(manager);
        let put = |target: &Target| {
            nodes.request(BackupRequest::PutTarget {
                name: name.clone(),
                target: Box::new(target.clone()),
            })
        };
        // Only a stored target lets a node load its image from other nodes.
        put(&target).await?;
        let scratch = &self.admission.engine.options().exec_root;
        let objection = objection(&wanted.access.password, wanted.has_further_lines);
        let (target, is_new) =
            match Box::pin(test(&nodes, &target, scratch, objection, reporter)).await {
                Ok(tested) => tested,
                Err(failure) => {
                    drop(
                        nodes
                            .request(BackupRequest::RemoveTarget(name.clone()))
                            .await,
                    );
                    return Err(failure);
                }
            };
        put(&target).await?;
        if let Err(failure) = compare(&nodes, name, reporter).await.flatten() {
            reporter.tell(format!("warning: {failure}"));
        }
        if target.is_append_only {
            reporter.tell(format!(
                "the keys cannot delete, so old backups stay until `shoal backup prune --keys-file FILE {name}`"
            ));
        }

        let is_first = is_new && before.backup_targets().all(|(other, _)| other == name);
        let is_default = wanted
            .all_services
            .unwrap_or(is_first || is_chosen(&before, name));
        if before.allows(Feature::Backups) && (is_default || is_chosen(&before, name)) {
            Box::pin(self.set_default(manager, name, is_default, reporter)).await?;
        } else if !is_new {
            reporter.tell(format!(
                "`shoal backup target update --all-services {name}` lets it save all services"
            ));
        }
        reporter.tell(match is_default && before.allows(Feature::Backups) {
            true => "ready; the first backups begin in three minutes, or with `shoal backup run`"
                .to_owned(),
            false => format!("ready; services use it with --backup {name}"),
        });
        Ok(())
    }

    async fn untested(
        &self,
        manager: &ManagerHandle,
        wanted: &NewBackupTarget,
        node: Option<NodeId>,
        auth: RegistryAuth,
        reporter: &Reporter,
    ) -> Result<Target, Failure> {
        let NewBackupTarget { name, access, .. } = wanted;
        let location = location(access, node)?;
        check_password(access.password.reveal())?;
        let options = options(access)?;
        let checks = checks(&wanted.check)?;
        let keep = match wanted.keep.as_str() {
            "" => Retention::default(),
            text => Retention::parse(text).ok_or_else(|| {
                Failure::invalid(format!(
                    "invalid value {text:?} of --keep: expected {}",
                    Retention::SYNTAX
                ))
            })?,
        };

        let mut restic = ServiceSpec {
            name: format!("backup target {name}"),
            ..ServiceSpec::default()
        };
        let container = &mut Arc::make_mut(&mut restic.task).container;
        or_default(&access.image, DEFAULT_IMAGE).clone_into(&mut container.image);
        container.registry_auth = auth;
        let admitted = self.admission.admit_tool(manager, &mut restic).await;
        let warnings = admitted.map_err(|failure| Failure {
            message: format!("cannot pin the image with restic, which --image names: {failure}"),
            ..failure
        })?;
        warnings
            .into_iter()
            .for_each(|warning| reporter.tell(warning));

        Ok(Target {
            restic: Arc::new(restic),
            password: access.password.clone(),
            schedule: or_default(&wanted.schedule, DEFAULT_SCHEDULE).to_owned(),
            time_zone: Some(wanted.time_zone.clone()).filter(|zone| !zone.is_empty()),
            keep,
            has_state: !wanted.without_state,
            checks,
            options,
            ..Target::at(location)
        })
    }
}

/// Writes to the target, and returns it with its id, and with the password and the key of the nodes. Also returns whether
/// the repository is new.
async fn test(
    nodes: &Nodes,
    target: &Target,
    scratch: &Path,
    objection: Option<String>,
    reporter: &Reporter,
) -> Result<(Target, bool), Failure> {
    if let Location::Folder { path, node: None } = &target.location {
        prove_shared(nodes, path, reporter).await?;
    }
    let keys = Keys {
        nodes,
        target,
        scratch,
        reporter,
    };
    let preparation = |repository| Order::Prepare {
        repository: Repository {
            password: target.password.clone(),
            ..repository
        },
        objection,
    };
    let prepared = keys.order(preparation).await?;
    let tested = Target {
        node_password: prepared.node_password,
        node_key: Some(prepared.id),
        is_append_only: prepared.is_append_only,
        ..target.clone()
    };

    let opening = Order::Open(repository(&tested));
    let opened = nodes
        .order(nodes.runner(target, None), opening, reporter)
        .await;
    let repository_id = repository_id(opened.result?);
    Ok((
        Target {
            repository_id,
            ..tested
        },
        prepared.is_new,
    ))
}

/// Nodes that come later need no proof, because restic never creates a missing repository for a backup.
async fn prove_shared(nodes: &Nodes, path: &str, reporter: &Reporter) -> Result<(), Failure> {
    let own = nodes.manager.node_id();
    let store = nodes.manager.local();
    let others = store
        .nodes()
        .filter(|node| node.id != own && node.status.is_responsive());
    let others = Vec::from_iter(others.map(|node| node.id));
    if others.is_empty() {
        return Err(Failure::invalid(
            "no other node can prove that the folder is shared: name its node with --node",
        ));
    }

    let token = random_text();
    let mark = async |node| {
        let order = Order::Mark {
            path: path.to_owned(),
            token: token.clone(),
            writes: node == own,
        };
        nodes.order(node, order, reporter).await.result
    };
    mark(own).await?;
    for some in others.chunks(crate::remote::FAN_OUT) {
        try_join_all(some.iter().copied().map(mark)).await?;
    }
    Ok(())
}

/// Shows no password and no key.
pub fn list_targets(store: &Store) -> Vec<BackupTarget> {
    let shown = |(name, target): (&String, &Target)| {
        let is_user = |service: &&Arc<Service>| {
            store.target_of(&service.spec) == Some(name)
                && (service.spec.backup.target.is_some()
                    || !Subject::backups_of(store, service).is_empty())
        };
        let mut services = Vec::from_iter(
            store
                .services()
                .filter(is_user)
                .map(|one| one.spec.name.clone()),
        );
        services.sort();
        let saved_at = store
            .runs("", name, Chore::Backup)
            .and_then(|runs| runs.succeeded_at);
        let checked_at = store.inspection(target).and_then(|known| known.passed_at);
        let node = target.location.node();
        BackupTarget {
            node_id: node.map(|node| node.to_string()).unwrap_or_default(),
            check: target.checks.into_str().to_owned(),
            checked_at: checked_at.map(|at| at.to_string()).unwrap_or_default(),
            is_damaged: store.damage(target).is_some(),
            options: target.options.clone(),
            name: name.clone(),
            location: target.location.to_string(),
            node: node.map(|node| store.node_name(node)).unwrap_or_default(),
            image: target.restic.task.container.image.clone(),
            schedule: target.schedule.clone(),
            time_zone: target.time_zone.clone().unwrap_or_else(|| "UTC".to_owned()),
            keep: target.keep.to_string(),
            is_ready: target.node_key.is_some(),
            has_state: target.has_state,
            state_saved_at: saved_at.map(|at| at.to_string()).unwrap_or_default(),
            services,
            all_services: is_chosen(store, name),
            is_append_only: target.is_append_only,
        }
    };
    store.backup_targets().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_bucket_with_keys_or_an_absolute_folder() {
        let refusal = |text: &str, key: &str| {
            let access = BackupAccess {
                location: text.to_owned(),
                access_key_id: Hidden::new(key),
                secret_access_key: Hidden::new(key),
                ..BackupAccess::default()
            };
            location(&access, None)
                .err()
                .map(|failure| failure.message)
                .unwrap_or_default()
        };
        for good in [
            "/srv/backups/",
            "s3:https://s3.example.com/a/b",
            "s3:s3.example.com/a",
        ] {
            assert_eq!(refusal(good, "k"), "", "{good}");
        }
        for (text, key, cause) in [
            ("backups", "", "absolute path"),
            ("/", "", "absolute path"),
            ("s3://bucket/a", "k", "a server and a bucket"),
            ("s3:https://s3.example.com/", "k", "a server and a bucket"),
            ("s3:https://a:b@s3.example.com/a", "k", "no secret"),
            ("s3:https://s3.example.com/a", "", "--keys-file"),
            (
                "s3:https://s3.example.com/a",
                "k\ncredential_process = x",
                "control characters",
            ),
        ] {
            assert!(
                refusal(text, key).contains(cause),
                "{text}: {}",
                refusal(text, key)
            );
        }
    }
}
