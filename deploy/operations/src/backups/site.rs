//! Brings a whole site back from a target: the state with its images, then the volumes, then the confirmation.

use std::cmp::Reverse;
use std::path::Path;

use futures::StreamExt;
use shoal_api_types::BackupAccess;
use shoal_backup::{
    IMAGES_FOLDER, Order, Repository, Restore, STATE_FILE, Ticket, archive_of, digest_of,
};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_manager::ManagerHandle;
use shoal_manager::backup::{Backup, Passphrase};
use shoal_manager::duty::backups::{Nodes, Reporter, STATE, follow, pseudo_item, snapshot};
use shoal_manager_core::data::backups::restore_choice::awaited;
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::store::Store;
use shoal_node::control::RestoreRequest;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::Node;
use shoal_proto::object::backup::{BackupRequest, DEFAULT_IMAGE, Hidden, Location, PasswordStep};
use shoal_proto::spec::{NodeSpec, RegistryAuth};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::NeededImage;
use tokio_util::io::ReaderStream;

use super::Backups;
use super::password::note_password;
use super::restore_request::{Catalog, Wish};
use super::target::{location, options, or_default};
use crate::admission::send_own;
use crate::outside::start_here;
use crate::rights::Caller;

impl Backups {
    /// Founds the cluster from the newest state up to `until`. The caller must not drop the future.
    pub async fn restore_site(
        &self,
        access: &BackupAccess,
        until: Option<Timestamp>,
        request: RestoreRequest,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let reporter = &reporter.about(STATE);
        let repository = Repository {
            location: location(access, None)?,
            image: NeededImage {
                name: or_default(&access.image, DEFAULT_IMAGE).to_owned(),
                auth: RegistryAuth::default(),
            },
            password: access.password.clone(),
            key: None,
            options: options(access)?,
            gateway: None,
        };
        let states = self.states(&repository, until, reporter).await?;
        let state = &states[0];
        // An earlier backup may have the images that the newest one lacks.
        let complete = states
            .iter()
            .find(|one| !one.is_incomplete && one.cluster == state.cluster);
        let former = &access.former_password;
        if let Some(earlier) = complete.filter(|_| state.is_incomplete)
            && let Err(failure) = self
                .fetch_state(&repository, former, earlier, reporter)
                .await
        {
            reporter.tell(format!(
                "cannot take images from an earlier backup: {failure}"
            ));
        }
        let mut backup = self
            .fetch_state(&repository, former, state, reporter)
            .await?;
        backup.is_for_new_site = true;
        let node = self.admission.node.restore(request, backup).await?;

        let manager = self.admission.node.manager();
        let manager =
            manager.ok_or_else(|| Failure::unavailable("the restored manager has stopped"))?;
        let store = manager.local();
        let had_node = store
            .backup_target(&state.part)
            .is_some_and(|former| !matches!(former.location, Location::Folder { node: None, .. }));
        let is_folder = matches!(repository.location, Location::Folder { .. });
        let relocation = BackupRequest::RelocateTarget {
            name: state.part.clone(),
            location: location(access, Some(node).filter(|_| is_folder && had_node))?,
        };
        let nodes = self.nodes(&manager);
        nodes.request(relocation).await?;
        // An older state has a password that no longer opens the repository, and would seal new states with it.
        note_password(&nodes, &state.part, &access.password, PasswordStep::Added).await?;
        reporter.tell(format!(
            "restored the state of {}, with {} services; {} volumes wait for their data",
            state.at.whole_seconds(),
            store.services().len(),
            awaited(&store).concat().len()
        ));
        Ok(())
    }

    /// Returns at least one backup of a state, the newest first.
    async fn states(
        &self,
        repository: &Repository,
        until: Option<Timestamp>,
        reporter: &Reporter,
    ) -> Result<Vec<Snapshot>, Failure> {
        let listing = start_here(&self.worker, Order::List(repository.clone()));
        let listed = follow(Ok(listing), reporter).await.result?;
        let mut states = Vec::from_iter(listed.snapshots.iter().filter_map(snapshot));
        states.retain(|one| one.service.is_empty() && !one.is_repaired);
        states.retain(|one| until.is_none_or(|until| one.at <= until));
        // Only times tell the last cluster that has used the target. Its own states have an order without a clock.
        let now = SystemClock.now();
        let last = states.iter().max_by_key(|one| (one.at <= now, one.at));
        let cluster = last.map(|one| one.cluster.clone());
        states.sort_by_key(|one| Reverse((Some(&one.cluster) == cluster.as_ref(), one.rank(now))));
        if states.is_empty() {
            let until = until.map_or(String::new(), |at| format!(" up to {}", at.whole_seconds()));
            let location = &repository.location;
            return Err(Failure::not_found(format!(
                "{location} has no backup of a cluster's state{until}"
            )));
        }
        Ok(states)
    }

    /// Also loads the images.
    async fn fetch_state(
        &self,
        repository: &Repository,
        former_password: &Hidden,
        state: &Snapshot,
        reporter: &Reporter,
    ) -> Result<Backup, Failure> {
        let item = pseudo_item(STATE, "a new site");
        let (ticket, mark) = (Entropy::from_system().next_u64(), item.mark);
        let order = Order::Restore(Restore {
            repository: repository.clone(),
            snapshot: state.id.clone(),
            bytes: state.bytes,
            items: vec![(STATE.to_owned(), item)],
            at: state.at,
            ticket: Ticket {
                number: ticket,
                readers: Vec::new(),
                bytes_per_second: None,
            },
            stays: false,
        });
        let offer = follow(Ok(start_here(&self.worker, order)), reporter).await;
        offer.outcome()?;
        let offered = self.worker.offered(ticket, None, mark)?;

        let mut opened = unseal(&offered.folder, &repository.password).await;
        if opened.is_err() && !former_password.reveal().is_empty() {
            opened = unseal(&offered.folder, former_password).await;
        }
        let backup = opened.map_err(|failure| Failure {
            message: format!(
                "cannot open the state of {}: {failure}; if the target had another password at that time, give \
                 it with --former-password-file",
                state.at.whole_seconds()
            ),
            ..failure
        })?;
        for image in backup.needed_images() {
            let loaded = match backup.info.archives.get(&image.name) {
                Some(digest) => {
                    let folder = offered.folder.join(IMAGES_FOLDER);
                    self.load_image(&folder.join(archive_of(&image.name, digest)), digest)
                        .await
                }
                None => Err(Failure::not_found("no node had it at that time")),
            };
            if let Err(failure) = loaded {
                let time = state.at.whole_seconds();
                reporter.tell(format!(
                    "the backup of {time} lacks the image {}: {failure}",
                    image.name
                ));
            }
        }
        Ok(backup)
    }

    async fn load_image(&self, path: &Path, sealed_digest: &str) -> Result<(), Failure> {
        let archive = read(path).await?;
        let path = path.to_owned();
        let digest = tokio::task::spawn_blocking(move || digest_of(&path)).await;
        if !matches!(digest, Ok(Ok(digest)) if digest == sealed_digest) {
            return Err(Failure::invalid(
                "its archive is not the one that the manager has saved",
            ));
        }

        let mut messages = self
            .admission
            .engine
            .images()
            .load(Box::pin(archive), true, None);
        while let Some(message) = messages.next().await {
            if let Some(error) = message.error {
                return Err(Failure::invalid(error));
            }
        }
        Ok(())
    }

    /// Restores all volumes that the cluster waits for, and goes on after a failure.
    pub async fn restore_awaited(
        &self,
        manager: &ManagerHandle,
        until: Option<Timestamp>,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        replace_nodes(manager, reporter).await?;

        let mut catalog = Catalog::new();
        let mut failed = 0;
        for volumes in awaited(&manager.read().await?) {
            let wish = Wish {
                volumes,
                until,
                ..Wish::default()
            };
            failed += restore_group(&nodes, wish, &mut catalog, reporter).await;
        }
        match failed {
            0 => Ok(()),
            _ => Err(Failure::conflict(format!(
                "{failed} volumes still wait: see `shoal volume ls --cluster`"
            ))),
        }
    }

    /// Fails while a former manager still runs, because the confirmed cluster would stop it.
    pub async fn confirm(&self, manager: &ManagerHandle, force: bool) -> Result<(), Failure> {
        let store = manager.read().await?;
        let Some(recovery) = store
            .cluster()
            .and_then(|cluster| cluster.recovery.as_ref())
            .filter(|last| last.is_unconfirmed)
        else {
            return Err(Failure::conflict("this cluster waits for no confirmation"));
        };
        if !force {
            // New machines often have the addresses of the lost ones.
            let is_ours = |addr: &std::net::SocketAddr| {
                let mut nodes = store.nodes();
                nodes.any(|node| {
                    node.manager
                        .as_ref()
                        .is_some_and(|member| member.addr == *addr)
                })
            };
            let others = recovery
                .former_managers
                .values()
                .filter(|addr| !is_ours(addr));
            self.admission
                .node
                .refuse_living(Vec::from_iter(others.copied()))
                .await?;
        }
        self.nodes(manager).request(BackupRequest::Confirm).await
    }
}

/// Opens the state in a restored folder. Nodes can write to the repository, so only the seal proves that a manager
/// has made this state.
pub(super) async fn unseal(folder: &Path, password: &Hidden) -> Result<Backup, Failure> {
    let passphrase = Passphrase::new(password.reveal().to_owned());
    Backup::receive(passphrase, read(&folder.join(STATE_FILE)).await?).await
}

async fn read(path: &Path) -> Result<ReaderStream<tokio::fs::File>, Failure> {
    let missing = || Failure::not_found("the backup lacks its file");
    // A link or a pipe in a forged snapshot must lead nowhere.
    let kind = tokio::fs::symlink_metadata(path)
        .await
        .map_err(|_| missing())?;
    if !kind.is_file() {
        return Err(missing());
    }
    let file = tokio::fs::File::open(path)
        .await
        .map_err(|error| Failure::internal(&error))?;
    Ok(ReaderStream::with_capacity(file, 1 << 20))
}

/// Restores volumes from one backup, or else each from its own. Returns the number of those that have failed.
async fn restore_group(
    nodes: &Nodes,
    wish: Wish,
    catalog: &mut Catalog,
    reporter: &Reporter,
) -> usize {
    let admin = &Caller::Manager;
    let mut wishes = vec![wish];
    let common = wishes[0].find(nodes, admin, catalog, reporter).await;
    if common.is_ok_and(|found| found.is_none_or(|found| wishes[0].is_outdated(&found, catalog))) {
        let Wish { volumes, until, .. } = wishes.remove(0);
        wishes.extend(volumes.into_iter().map(|volume| Wish {
            volumes: vec![volume],
            until,
            ..Wish::default()
        }));
    }

    let mut failed = 0;
    for wish in wishes {
        let reporter = &reporter.about(wish.names());
        let restored = match wish.find(nodes, admin, catalog, reporter).await {
            Err(failure) => Err(failure),
            Ok(Some(found)) => wish.fulfil(nodes, &found, reporter).await,
            Ok(None) => Err(Failure::not_found(format!(
                "no backup has this volume: let its services start empty with `shoal volume forget {} {}`",
                wish.names(),
                wish.volumes[0].node_name
            ))),
        };
        if let Err(failure) = restored {
            reporter.fail(&failure);
            failed += wish.volumes.len();
        }
    }
    failed
}

/// Lets each new node with the name of a lost one take its place, so that the constraints of services hold again.
async fn replace_nodes(manager: &ManagerHandle, reporter: &Reporter) -> Result<(), Failure> {
    let store = manager.read().await?;
    for (lost, new) in replacements(&store) {
        if new.spec.labels.is_empty() && !lost.spec.labels.is_empty() {
            let mut spec = NodeSpec {
                labels: lost.spec.labels.clone(),
                ..new.spec.clone()
            };
            // The login leads to the lost machine, whose address may belong to a stranger by now.
            spec.labels.remove(shoal_proto::spec::LOGIN_LABEL);
            let (id, version) = (new.id, new.meta.version);
            send_own(manager, ControlRequest::UpdateNode { id, version, spec }).await?;
        }
        send_own(
            manager,
            ControlRequest::RemoveNode {
                id: lost.id,
                force: false,
            },
        )
        .await?;
        reporter
            .about(store.node_name(new.id))
            .tell("has taken the place of the lost node of this name");
    }
    Ok(())
}

/// A lost node has had no address since the restore.
fn replacements(store: &Store) -> Vec<(&Node, &Node)> {
    let (lost, present): (Vec<_>, Vec<_>) = store
        .nodes()
        .filter(|node| node.description.is_some())
        .partition(|node| node.status.addr.is_none() && !node.status.is_responsive());
    let successor = |lost: &Node| {
        let mut namesakes = present
            .iter()
            .filter(|node| store.node_name(node.id) == store.node_name(lost.id));
        namesakes.next().filter(|_| namesakes.next().is_none())
    };
    lost.into_iter()
        .filter_map(|lost| Some((&**lost, &***successor(lost)?)))
        .collect()
}
