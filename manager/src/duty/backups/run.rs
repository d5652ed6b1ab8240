//! One run for one subject: a backup, an update of the standby copies, a prune or a check.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_kit::entropy::Entropy;
use shoal_manager_core::data::backups::{Data, Subject, retention};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::backup::check::Extent;
use shoal_proto::object::backup::order::{Item, Order, Source, WriteState};
use shoal_proto::object::backup::{BackupRequest, Chore, Contents, RunNote, Target};
use shoal_proto::object::{VolumeKind, saved_name};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Description, Mark};

use super::tags::{output_name, snapshots, tags};
use super::{Ended, Nodes, Reporter, check, repository, target_in};
use crate::backup::Passphrase;

/// Name of the folder with the cluster's state in a snapshot.
pub const STATE: &str = "cluster";

/// Number of anonymous volumes that the record of a run names.
const ANONYMOUS: usize = 16;
const LONGEST_PATH: usize = 255;

/// Returns a folder that is no volume. `key` tells it from its namesakes.
pub fn pseudo_item(name: &str, key: &str) -> Item {
    Item {
        name: name.to_owned(),
        mark: Mark {
            id: VolumeId::of(&format!("backup of {name} for {key}")),
            epoch: 0,
        },
        description: Description::default(),
    }
}

struct Run<'a> {
    nodes: &'a Nodes,
    store: &'a Store,
    subject: &'a Subject,
    reporter: Reporter,
    pause: Duration,
    has_point_failed: bool,
    repository_id: String,
    contents: Option<Contents>,
}

/// Carries a run out, notes its result in the store, and returns that result. Fails if the note is not stored.
pub async fn perform(
    nodes: &Nodes,
    store: &Store,
    subject: &Subject,
    reporter: &Reporter,
) -> Result<Result<(), Failure>, Failure> {
    let mut run = Run {
        nodes,
        store,
        subject,
        reporter: reporter.about(subject.name()),
        pause: Duration::ZERO,
        has_point_failed: false,
        repository_id: String::new(),
        contents: None,
    };
    let result = nodes
        .while_target(&subject.target, Box::pin(run.carry_out()))
        .await;
    if let Err(failure) = &result {
        run.reporter.fail(failure);
    }

    let note = RunNote {
        service: subject.service_name().to_owned(),
        part: subject.part.clone(),
        chore: subject.chore,
        target: subject.target.clone(),
        pause: run.pause,
        has_point_failed: run.has_point_failed,
        repository_id: run.repository_id,
        contents: run.contents,
        result: result.clone().map_err(|failure| failure.message),
    };
    nodes.request(BackupRequest::Note(Box::new(note))).await?;
    Ok(result.map(drop))
}

impl Run<'_> {
    async fn carry_out(&mut self) -> Result<(Timestamp, u64), Failure> {
        let (nodes, name) = (self.nodes, &self.subject.target);
        match (&self.subject.data, self.subject.chore) {
            (Data::Packs(extent), _) => self.check(*extent).await,
            (Data::Repository, _) => {
                let begin = nodes.manager.now();
                prune(nodes, name, target_in(self.store, name)?, &self.reporter).await?;
                Ok((begin, 0))
            }
            (_, Chore::Copy) => self.copy().await,
            _ => self.back_up().await,
        }
    }

    async fn source(&self) -> Result<(Source, Vec<Item>), Failure> {
        let spec = self.subject.spec();
        Ok(match &self.subject.data {
            Data::Output(task) => {
                let source = Source::Output {
                    task: task.id,
                    command: spec.command.unwrap_or_default(),
                };
                // The dumps of a database that has begun anew must not displace those of the lost one.
                let own = self.subject.covered(self.store).into_iter();
                let key = String::from_iter(own.map(|one| one.id.to_string()));
                let name = output_name(self.subject.service_name(), &self.subject.part);
                (source, vec![pseudo_item(&name, &key)])
            }
            Data::State => {
                let backup = self.nodes.manager.backup().await?;
                let images = backup
                    .needed_images()
                    .into_iter()
                    .map(|image| image.name)
                    .collect();
                // The password may have changed since the run began.
                let store = self.nodes.manager.local();
                let target = target_in(&store, &self.subject.target)?;
                let passphrase = Passphrase::new(target.password.reveal().to_owned());
                let write = WriteState(Arc::new(move |file, archives| {
                    let mut backup = backup.clone();
                    backup.info.archives = archives;
                    backup.write(&passphrase, &Entropy::from_system(), file)
                }));
                (
                    Source::State { write, images },
                    vec![pseudo_item(STATE, &self.subject.target)],
                )
            }
            _ => {
                let mut items = Vec::new();
                for volume in self.subject.volumes() {
                    if volume.is_of_plugin {
                        return Err(Failure::conflict(format!(
                            "the volume {} belongs to a plugin: save it with shoal.backup-command",
                            volume.name
                        )));
                    }
                    items.push(Item {
                        name: saved_name(&volume.name),
                        mark: volume.mark(),
                        description: Description::default(),
                    });
                }
                let pause_limit = spec.pause_limit();
                let tasks = self.subject.tasks(self.store);
                match self.subject.volumes() {
                    [one] if one.kind == VolumeKind::Bind => {
                        let path = one.name.clone();
                        (Source::Bind { path, pause_limit }, items)
                    }
                    _ => (Source::Volumes { pause_limit, tasks }, items),
                }
            }
        })
    }

    async fn make_point(&mut self, node: NodeId, readers: Vec<NodeId>) -> Result<Ended, Failure> {
        let now = self.nodes.manager.now();
        let (source, items) = self.source().await?;
        let order = Order::Point {
            source,
            items,
            ticket: self.nodes.ticket(readers),
            now,
        };
        let offer = self.nodes.order(node, order, &self.reporter).await;
        self.pause = offer.pause;
        self.has_point_failed = offer.result.is_err();
        self.contents = offer.outcome().ok().map(|made| Contents {
            anonymous: made
                .anonymous
                .iter()
                .take(ANONYMOUS)
                .map(|path| path.chars().take(LONGEST_PATH).collect())
                .collect(),
            has_blind_pipe: made.has_blind_pipe,
            ..self.subject.contents(self.store, &made.sizes, made.bytes)
        });
        Ok(offer)
    }

    async fn back_up(&mut self) -> Result<(Timestamp, u64), Failure> {
        let (nodes, subject) = (self.nodes, self.subject);
        let target = target_in(self.store, &subject.target)?;
        let source = subject.node().unwrap_or_else(|| nodes.manager.node_id());
        let runner = nodes.runner(target, Some(source));
        // A dead target must neither pause the task, nor hold the shadow that its standby copies need.
        self.repository_id = nodes
            .open(&subject.target, target, runner, &self.reporter)
            .await?;

        let offer = self.make_point(source, vec![runner]).await?;
        let mut point = offer.point()?.clone();
        // A task may already write to another copy, so this point would lack writes from before its time.
        let present = nodes.manager.read().await;
        let present = present.unwrap_or_else(|_| nodes.manager.local());
        if let Some(volume) = subject.superseded(&present) {
            return Err(Failure::conflict(format!(
                "the volume {} was moved or replaced while its backup began",
                volume.name
            )));
        }

        // An empty volume must not become the default of a restore, so its last backup stays the newest.
        let emptied = Vec::from_iter(
            self.contents
                .iter()
                .flat_map(|all| all.emptied.iter().cloned()),
        );
        point
            .items
            .retain(|item| emptied.iter().all(|name| saved_name(name) != item.name));
        if point.items.is_empty() {
            return Err(Failure::conflict(
                "the volumes are empty, although their last backup had data: see `shoal backup ls`",
            ));
        }
        for name in emptied {
            self.reporter.tell(format!(
                "leaving out the volume {name}, which has become empty"
            ));
        }

        let order = Order::Save {
            repository: repository(target),
            point: nodes.point_for(&point, source, runner),
            host: subject.name(),
            tags: tags(
                nodes,
                self.store,
                subject,
                &point.items,
                offer.outcome()?.gaps.is_empty(),
            ),
        };
        let saved = nodes.order(runner, order, &self.reporter).await.result?;
        self.reporter.tell(format!(
            "saved {} to {} as {:.8} ({} new{})",
            size(saved.bytes),
            subject.target,
            saved.id,
            size(saved.sent_bytes),
            self.paused()
        ));
        if offer.outcome()?.has_blind_pipe {
            self.reporter.tell(
                "warning: the command's shell lacks pipefail, so its pipe can hide a failure",
            );
        }
        match offer.outcome()?.gaps.as_slice() {
            [] => Ok((point.at, saved.bytes)),
            gaps => Err(Failure::conflict(gaps.join("; "))),
        }
    }

    fn paused(&self) -> String {
        match self.pause {
            Duration::ZERO => String::new(),
            pause => format!(", paused for {:.3} s", pause.as_secs_f64()),
        }
    }

    async fn copy(&mut self) -> Result<(Timestamp, u64), Failure> {
        let (nodes, volumes) = (self.nodes, self.subject.volumes());
        let source = volumes[0].node;
        let standbys = volumes.iter().flat_map(|volume| &volume.standbys);
        let readers = Vec::from_iter(BTreeSet::from_iter(standbys.map(|standby| standby.node)));
        let is_up = |id: &NodeId| {
            self.store
                .node(*id)
                .is_some_and(|node| node.status.is_responsive())
        };
        if !is_up(&source) || !readers.iter().any(is_up) {
            return Err(Failure::unavailable(
                "the volume's node is down, or all its standbys are",
            ));
        }
        let offer = self.make_point(source, readers.clone()).await?;
        let point = offer.point()?;

        let send = |reader: &NodeId| {
            let order = Order::Standby(nodes.point_for(point, source, *reader));
            nodes.order(*reader, order, &self.reporter)
        };
        let mut sent_bytes = 0;
        for ended in join_all(readers.iter().map(send)).await {
            sent_bytes += ended.result?.sent_bytes;
        }
        self.reporter.tell(format!(
            "updated {} of its standby copies ({} sent{})",
            readers.len(),
            size(sent_bytes),
            self.paused()
        ));
        Ok((point.at, offer.outcome()?.bytes))
    }

    /// A check that finds damage has done its work. The damage is a problem of its own.
    async fn check(&self, extent: Extent) -> Result<(Timestamp, u64), Failure> {
        let name = &self.subject.target;
        if let Err(damage) = check(self.nodes, self.store, name, extent, &self.reporter).await? {
            tracing::warn!(name, %damage, "a check has found a fault in a backup target");
        }
        Ok((self.nodes.manager.now(), 0))
    }
}

/// Removes the backups that no retention keeps. `target` may have other keys than the stored one.
pub async fn prune(
    nodes: &Nodes,
    name: &str,
    target: &Target,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let begin = nodes.manager.now();
    let all = snapshots(nodes, target, reporter).await?;
    let expired = retention::expired(&nodes.manager.local(), name, &all, begin);
    let expired = Vec::from_iter(expired.into_iter().map(|snapshot| snapshot.id.clone()));

    let message = format!(
        "removed {} of {} backups from {name}",
        expired.len(),
        all.len()
    );
    if !expired.is_empty() {
        let order = Order::Forget {
            repository: repository(target),
            snapshots: expired,
        };
        nodes
            .order(nodes.runner(target, None), order, reporter)
            .await
            .result?;
    }
    reporter.tell(message);
    Ok(())
}

pub fn size(bytes: u64) -> String {
    match bytes {
        ..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        1_000_000..10_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}
