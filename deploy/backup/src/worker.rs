//! Takes the orders, and keeps their offers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use shoal_engine::Engine;
use shoal_engine::volume::{Role, Shadows};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::order::{
    Event, Item, Order, Outcome, Point, Repository, Restore, Source, Ticket,
};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Mark;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::folder::{exchange_keys, mark};
use crate::job::{Job, Membership, begin_change, blocking, for_each};
use crate::offer::{Offer, Offered, discard};
use crate::repository::Restic;
use crate::{check, files, keys, point, repair, restic, restore_copies, standby};

const SIGN_OF_LIFE: Duration = Duration::from_millis(500);

pub struct Worker {
    engine: Engine,
    /// `None` while the node is in no cluster.
    membership: Mutex<Option<Arc<dyn Membership>>>,
    offers: Mutex<BTreeMap<u64, Arc<Offer>>>,
    has_tidied: OnceCell<()>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl Worker {
    pub fn new(engine: Engine) -> Arc<Self> {
        Arc::new(Self {
            engine,
            membership: Mutex::default(),
            offers: Mutex::default(),
            has_tidied: OnceCell::new(),
        })
    }

    /// Lets orders use the cluster from now on. The future ends that when `stop` is cancelled.
    pub fn while_member(
        self: Arc<Self>,
        membership: Arc<dyn Membership>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> {
        *self.membership.lock() = Some(Arc::clone(&membership));
        async move {
            stop.cancelled().await;
            self.membership
                .lock()
                .take_if(|present| Arc::ptr_eq(present, &membership));
        }
    }

    /// Removes the leftovers of the last daemon, and then the shadows whenever the disk is nearly full.
    pub async fn run(self: Arc<Self>) {
        self.tidy().await;
        let mut pressure = self.engine.disk_pressure();
        while pressure.changed().await.is_ok() {
            if pressure.borrow_and_update().is_some() {
                let store = self.engine.volumes().store();
                let discard = move || store.discard_shadows(Shadows::Needless);
                drop(tokio::task::spawn_blocking(discard).await);
            }
        }
    }

    async fn tidy(&self) {
        self.has_tidied
            .get_or_init(|| restic::remove_leftovers(&self.engine))
            .await;
    }

    /// Returns an item of an offer. `reader` is `None` for this node itself.
    pub fn offered(
        &self,
        ticket: u64,
        reader: Option<NodeId>,
        mark: Mark,
    ) -> Result<Offered, Failure> {
        let offer = self.offers.lock().get(&ticket).cloned();
        offer
            .and_then(|offer| offer.item(reader, mark))
            .ok_or_else(|| Failure::unavailable("the source has no order to send this point"))
    }

    /// Begins an order. The stream never ends: dropping it cancels the order, and withdraws its offer.
    pub fn start(self: &Arc<Self>, order: Order) -> BoxStream<'static, Event> {
        let job = Job::new(self.engine.clone(), self.membership.lock().clone());
        let (sender, result) = oneshot::channel();
        tokio::spawn(Arc::clone(self).work(job.clone(), order, sender));

        let state = (job.cancel.clone().drop_guard(), job, result.fuse());
        let events = stream::unfold(state, |(guard, job, mut result)| async move {
            let event = match tokio::time::timeout(SIGN_OF_LIFE, &mut result).await {
                Ok(ended) => Event::End {
                    result: ended.unwrap_or_else(|error| Err(Failure::internal(&error))),
                    pause: job.pause(),
                    has_found_damage: job.has_found_damage(),
                },
                Err(_) => Event::Progress(job.progress()),
            };
            Some((event, (guard, job, result)))
        });
        events.boxed()
    }

    async fn work(
        self: Arc<Self>,
        job: Job,
        order: Order,
        sender: oneshot::Sender<Result<Outcome, Failure>>,
    ) {
        self.tidy().await;
        let result = Box::pin(self.perform(&job, order)).await;
        let offered = result
            .as_ref()
            .ok()
            .and_then(|outcome| Some(outcome.point.as_ref()?.ticket));
        drop(sender.send(result));
        if let Some(ticket) = offered {
            job.cancel.cancelled().await;
            self.offers.lock().remove(&ticket);
        }
    }

    async fn perform(&self, job: &Job, order: Order) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        match order {
            Order::Point {
                source,
                items,
                ticket,
                now,
            } => return self.make_point(job, source, items, ticket, now).await,
            Order::Standby(point) => outcome.sent_bytes = standby::update(job, &point).await?,
            Order::Save {
                repository,
                point,
                host,
                tags,
            } => return self.save(job, &repository, &point, &host, &tags).await,
            Order::Restore(order) => outcome.point = Some(self.restore(job, order).await?),
            Order::TakeRestored(point) => restore_copies::take(job, point).await?,
            Order::BorrowRestored { point, ticket } => {
                outcome.point = Some(self.borrow_restored(job, point, ticket).await?);
            }
            Order::Prepare {
                repository,
                objection,
            } => return keys::prepare(job, &repository, objection).await,
            Order::AddKey {
                repository,
                password,
            } => keys::add_for_user(job, &repository, &password).await?,
            Order::FindKey {
                repository,
                password,
            } => outcome.id = (keys::find(job, &repository, &password).await?).unwrap_or_default(),
            Order::RemoveKey { repository, id } => keys::remove(job, &repository, &id).await?,
            Order::Keys { path, files } => outcome.files = exchange_keys(&path, files).await?,
            Order::Open(repository) => {
                outcome.id = Restic::new(job, &repository).await?.open().await?
            }
            Order::Mark {
                path,
                token,
                writes,
            } => mark(&path, &token, writes).await?,
            Order::List(repository) => {
                outcome.snapshots = Restic::new(job, &repository).await?.list().await?
            }
            Order::Check {
                repository,
                reads_data,
                part,
            } => check::run(job, &repository, reads_data, part).await?,
            Order::Repair {
                repository,
                is_dry_run,
            } => return repair::run(job, &repository, is_dry_run).await,
            Order::Forget {
                repository,
                snapshots,
            } => {
                Restic::new(job, &repository)
                    .await?
                    .forget(&snapshots)
                    .await?
            }
        }
        Ok(outcome)
    }

    async fn restore(&self, job: &Job, order: Restore) -> Result<Point, Failure> {
        let Restore { at, stays, .. } = order;
        let (names, items): (Vec<_>, Vec<_>) = order.items.into_iter().unzip();
        let items = restore_copies::described(job, items);
        let spares =
            restore_copies::run(job, &order.repository, &order.snapshot, &names, &items).await?;
        if stays {
            for_each(&items, &spares, move |_, spare| spare.finish(at)).await?;
        }
        Ok(self.offer(Offer {
            ticket: order.ticket,
            items,
            spares,
            at,
            is_temporary: !stays,
            ended: job.cancel.clone(),
        }))
    }

    async fn borrow_restored(
        &self,
        job: &Job,
        point: Point,
        ticket: Ticket,
    ) -> Result<Point, Failure> {
        Ok(self.offer(Offer {
            ticket,
            spares: restore_copies::receive(job, &point).await?,
            items: point.items,
            at: point.at,
            is_temporary: true,
            ended: job.cancel.clone(),
        }))
    }

    fn offer(&self, offer: Offer) -> Point {
        let point = offer.point();
        self.offers.lock().insert(point.ticket, Arc::new(offer));
        point
    }

    async fn make_point(
        &self,
        job: &Job,
        source: Source,
        mut items: Vec<Item>,
        ticket: Ticket,
        now: Timestamp,
    ) -> Result<Outcome, Failure> {
        let begin = Instant::now();
        let spares = job.take(&[Role::Shadow], &items).await?;
        let folder = spares
            .first()
            .ok_or_else(|| Failure::invalid("the order names no data"))?
            .data
            .clone();
        let is_temporary = matches!(source, Source::Output { .. });
        let mut moment = Instant::now();
        let mut outcome = Outcome::default();
        outcome.bytes = match source {
            Source::Volumes { pause_limit, tasks } => {
                (outcome.sizes, moment) =
                    point::of_volumes(job, &mut items, &spares, pause_limit).await?;
                let containers = job.engine.containers();
                outcome.anonymous = blocking(move || Ok(containers.anonymous_data(&tasks))).await?;
                outcome.sizes.iter().sum()
            }
            Source::Output { task, command } => {
                for_each(&items, &spares, begin_change).await?;
                let made = files::of_command(job, task, &command, &folder).await;
                made.inspect_err(|_| discard(spares.clone()))?
            }
            Source::State { write, images } => {
                for_each(&items, &spares, begin_change).await?;
                let made = files::of_state(job, write, &images, &folder).await?;
                outcome.gaps = made.1;
                made.0
            }
        };

        let point = self.offer(Offer {
            ticket,
            items,
            spares,
            at: now.after(moment - begin),
            is_temporary,
            ended: job.cancel.clone(),
        });
        Ok(Outcome {
            point: Some(point),
            ..outcome
        })
    }

    async fn save(
        &self,
        job: &Job,
        repository: &Repository,
        point: &Point,
        host: &str,
        tags: &[String],
    ) -> Result<Outcome, Failure> {
        let restic = Restic::new(job, repository).await?;
        let names = point.items.iter().map(|item| item.name.as_str());
        if point.peer.is_some() {
            let shadows = standby::borrow(job, point).await?;
            let folders = shadows.iter().map(|shadow| shadow.data.as_path());
            return restic
                .save(names.zip(folders).collect(), point.at, host, tags)
                .await;
        }

        let offered = point
            .items
            .iter()
            .map(|item| self.offered(point.ticket, None, item.mark));
        let offered: Vec<_> = offered.collect::<Result<_, _>>()?;
        let folders = offered.iter().map(|item| item.folder.as_path());
        restic
            .save(names.zip(folders).collect(), point.at, host, tags)
            .await
    }
}
