//! Carries out orders about backups as `shoal-backup` does, on the simulated volumes. An order advances only while its
//! manager listens, and can break off between any two of its steps.

use std::time::Duration;

use futures::{StreamExt, stream};
use shoal_manager::duty::Events;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::order::{
    Event, Item, Order, Outcome, Point, Restore, Saved, SavedSummary, Source,
};
use tokio::time::sleep;

use super::{SimulatedOutside, reach};
use crate::checks::{Backup, check_prune};
use crate::containers::volume_disk::WORK;
use crate::host::Host;
use crate::volumes::{Rows, Spare, is_guarded};

/// Time for which a point freezes its task.
const PAUSE: Duration = Duration::from_millis(20);

/// Dropping it withdraws its offer.
struct Job {
    outside: SimulatedOutside,
    node: NodeId,
    host: Host,
    ticket: Option<u64>,
    has_found_damage: bool,
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.outside.world.outside().offers.remove(&ticket);
        }
    }
}

pub(super) fn start(
    outside: SimulatedOutside,
    node: NodeId,
    order: Order,
) -> Result<Events, Failure> {
    if let Order::Point { now, .. } = order {
        outside.world.ledger().note_time(now);
    }

    let mut job = Job {
        host: reach(&outside.world, &outside.host, node)?,
        outside,
        node,
        ticket: None,
        has_found_damage: false,
    };
    let end = stream::once(async move {
        let result = job.perform(order).await;
        let pause = job.ticket.map_or(Duration::ZERO, |_| PAUSE);
        let has_found_damage = job.has_found_damage;
        let held = stream::once(async move {
            let _offer = job;
            std::future::pending().await
        });
        stream::iter([Ok(Event::End {
            result,
            pause,
            has_found_damage,
        })])
        .chain(held)
    });
    Ok(end.flatten().boxed())
}

impl Job {
    /// Takes the time of one step. Fails if the node is out of reach by then, or cannot write.
    async fn step(&self) -> Result<(), Failure> {
        sleep(WORK).await;
        reach(&self.outside.world, &self.outside.host, self.node)?;
        match self.host.disk().is_full() {
            true => Err(Failure::invalid("no space left on device")),
            false => Ok(()),
        }
    }

    async fn perform(&mut self, order: Order) -> Result<Outcome, Failure> {
        self.step().await?;
        let mut outcome = Outcome::default();
        match order {
            Order::Open(_) => outcome.id = self.outside.world.outside().repository.id(),
            Order::Point {
                source,
                items,
                ticket,
                now,
            } => {
                outcome = self.offer(&source, &items, ticket.number).await?;
                outcome.point = Some(Point {
                    ticket: ticket.number,
                    peer: None,
                    items,
                    at: now,
                });
            }
            Order::Standby(point) => self.update_standbys(&point).await?,
            Order::Save {
                point, host, tags, ..
            } => outcome = self.save(&point, host, tags)?,
            Order::List(_) => {
                let outside = self.outside.world.outside();
                outcome.snapshots = Vec::from_iter(
                    outside
                        .repository
                        .backups
                        .iter()
                        .map(|one| one.saved.clone()),
                );
            }
            Order::Forget { snapshots, .. } => self.forget(&snapshots),
            Order::Check {
                reads_data, part, ..
            } => {
                let part = part.map(|(number, _)| number);
                let checked = self
                    .outside
                    .world
                    .outside()
                    .repository
                    .check(reads_data, part);
                self.has_found_damage = checked.is_err();
                checked?;
            }
            Order::Repair {
                is_dry_run: false, ..
            } => outcome.snapshots = self.outside.world.outside().repository.repair(),
            Order::Restore(restore) => self.restore(&restore).await?,
            other => panic!("no run gives the order {other:?}"),
        }
        Ok(outcome)
    }

    async fn offer(
        &mut self,
        source: &Source,
        items: &[Item],
        ticket: u64,
    ) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        let mut writes = vec![1];
        if matches!(source, Source::Volumes { .. }) {
            let volumes = self.host.containers().volumes();
            let _spares = volumes.spares.lock().await;
            let read = |item: &Item| {
                volumes.set_spare(Spare::Shadow, item, None);
                let copy = volumes.visible(&item.name);
                let copy = copy.filter(|copy| copy.report.mark == Some(item.mark));
                Ok(copy
                    .ok_or_else(|| Failure::conflict("the volume was replaced"))?
                    .writes)
            };
            writes = items.iter().map(read).collect::<Result<_, Failure>>()?;
        } else if self.outside.world.outside().lacks_images {
            outcome.gaps.push("no node has the image web:1".to_owned());
        }

        outcome.bytes = writes.iter().sum();
        outcome.sizes.clone_from(&writes);
        self.outside.world.outside().offers.insert(ticket, writes);
        self.ticket = Some(ticket);
        Ok(outcome)
    }

    /// Returns the writes of each item of a point.
    fn fetch(&self, point: &Point) -> Result<Vec<u64>, Failure> {
        let world = &self.outside.world;
        if let Some(peer) = point.peer {
            reach(world, &self.host, peer.node)?;
        }
        let writes = world.outside().offers.get(&point.ticket).cloned();
        Ok(writes.unwrap_or_else(|| panic!("a run has withdrawn its point too early: {point:?}")))
    }

    /// All shadows get the new point before any standby copy does.
    async fn update_standbys(&self, point: &Point) -> Result<(), Failure> {
        let volumes = self.host.containers().volumes();
        let _spares = volumes.spares.lock().await;
        self.catch_up(&point.items).await?;
        for item in &point.items {
            volumes.set_spare(Spare::Shadow, item, None);
        }

        for (item, writes) in point.items.iter().zip(self.fetch(point)?) {
            self.step().await?;
            volumes.set_spare(Spare::Shadow, item, Some((point.at, writes)));
        }
        self.catch_up(&point.items).await
    }

    /// Gives the standby copies the point of their shadows, if all these have the same.
    async fn catch_up(&self, items: &[Item]) -> Result<(), Failure> {
        let volumes = self.host.containers().volumes();
        let shadows = Vec::from_iter(items.iter().map(|item| volumes.spare(Spare::Shadow, item)));
        let first = shadows[0].map(|(at, _)| at);
        if first.is_none() || shadows.iter().any(|one| one.map(|(at, _)| at) != first) {
            return Ok(());
        }

        for (item, shadow) in items.iter().zip(shadows) {
            if volumes.spare(Spare::Standby, item) != shadow {
                volumes.set_spare(Spare::Standby, item, None);
                self.step().await?;
                volumes.set_spare(Spare::Standby, item, shadow);
            }
        }
        Ok(())
    }

    fn save(&self, point: &Point, origin: String, tags: Vec<String>) -> Result<Outcome, Failure> {
        let writes = self.fetch(point)?;
        let bytes = writes.iter().sum();
        let names = point.items.iter().map(|item| item.name.clone());
        let rows = Rows::from_iter(names.zip(writes).filter(|(name, _)| is_guarded(name)));
        let mut outside = self.outside.world.outside();
        let saved = Saved {
            id: format!("{:016x}", point.ticket),
            time: point.at.to_string(),
            tags,
            summary: SavedSummary {
                total_bytes_processed: bytes,
            },
            ..Saved::default()
        };
        let outcome = Outcome {
            id: saved.id.clone(),
            bytes,
            ..Outcome::default()
        };
        let is_good = bytes > 0 && !(origin == "cluster" && outside.lacks_images);
        outside.repository.backups.push(Backup {
            origin,
            is_good,
            rows,
            saved,
        });
        Ok(outcome)
    }

    /// All nodes reach the target, so the node that restores the copies also keeps them.
    async fn restore(&mut self, order: &Restore) -> Result<(), Failure> {
        let rows = self
            .outside
            .world
            .outside()
            .repository
            .read(&order.snapshot);
        self.has_found_damage = self
            .outside
            .world
            .outside()
            .repository
            .damaged_part
            .is_some();
        let rows = rows?;
        for (saved, item) in &order.items {
            self.step().await?;
            let writes = rows.get(saved).copied().unwrap_or(0);
            self.host
                .containers()
                .volumes()
                .set_restored(item, order.at, writes);
        }
        Ok(())
    }

    fn forget(&self, ids: &[String]) {
        let world = &self.outside.world;
        let backups = &mut world.outside().repository.backups;
        if let Err(violation) = check_prune(backups, ids) {
            world.fail(violation);
        }
        backups.retain(|one| !ids.contains(&one.saved.id));
    }
}
