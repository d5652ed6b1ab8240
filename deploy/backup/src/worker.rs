//! Takes the orders, and keeps their offers.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use shoal_engine::Engine;
use shoal_engine::volume::Shadows;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::order::{
    Event, Item, Order, Outcome, Point, Repository, Restore, Source, Ticket,
};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Mark;
use tokio::net::UnixStream;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::folder::{exchange_keys, mark};
use crate::gateway::Gateway;
use crate::job::{Job, Membership, begin_change, blocking, for_each};
use crate::offer::{Offer, Offered, discard};
use crate::reader::{Memory, Reader};
use crate::repository::Restic;
use crate::socket::Socket;
use crate::{check, command, files, keys, point, repair, restic, restore_copies, shadows, standby};

const SIGN_OF_LIFE: Duration = Duration::from_millis(500);

pub struct Worker {
    engine: Engine,
    /// `None` while the node is in no cluster.
    membership: Mutex<Option<Arc<dyn Membership>>>,
    offers: Mutex<BTreeMap<u64, Arc<Offer>>>,
    /// The sockets of the orders whose buckets a manager serves, by the numbers of their gateways.
    sockets: Mutex<BTreeMap<u64, Weak<Socket>>>,
    memory: Arc<Memory>,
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
            sockets: Mutex::default(),
            memory: Arc::default(),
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

    fn job(&self) -> Job {
        Job {
            engine: self.engine.clone(),
            membership: self.membership.lock().clone(),
            cancel: CancellationToken::new(),
            memory: Arc::clone(&self.memory),
            socket: None,
            status: Arc::default(),
        }
    }

    /// Takes the keys of a bucket out of an order for a worker. Returns the gateway that has to serve the order in their
    /// place, under this number; `None` if the order has no keys.
    pub async fn gateway(
        &self,
        mut order: Order,
        number: u64,
    ) -> Result<(Order, Option<Gateway>), Failure> {
        let job = self.job();
        let _guard = job.cancel.clone().drop_guard();
        let opening = tokio::spawn(async move {
            let gateway = Gateway::open(&job, &mut order, number).await?;
            Ok((order, gateway))
        });
        opening.await.map_err(|error| Failure::internal(&error))?
    }

    /// Waits for the next connection of the restic that uses this gateway.
    pub async fn accept(&self, gateway: u64) -> Result<UnixStream, Failure> {
        self.socket(gateway)?.accept().await
    }

    /// Notes that the gateway has moved data for its order.
    pub fn note_progress(&self, gateway: u64) -> Result<(), Failure> {
        self.socket(gateway).map(|socket| socket.status.note_work())
    }

    fn socket(&self, gateway: u64) -> Result<Arc<Socket>, Failure> {
        let socket = self.sockets.lock().get(&gateway).and_then(Weak::upgrade);
        socket.ok_or_else(|| Failure::not_found("the node has no order for this gateway"))
    }

    fn listen(&self, job: &mut Job, gateway: u64) -> Result<(), Failure> {
        let mut sockets = self.sockets.lock();
        sockets.retain(|_, socket| socket.strong_count() > 0);
        let taken = Vec::from_iter(
            sockets
                .values()
                .filter_map(|one| Some(one.upgrade()?.cache)),
        );
        let cache = (0..).find(|number| !taken.contains(number)).unwrap_or(0);
        let socket = Socket::bind(job, cache).map_err(|error| Failure::internal(&error))?;
        sockets.insert(gateway, Arc::downgrade(job.socket.insert(Arc::new(socket))));
        Ok(())
    }

    /// Begins an order. The stream never ends: dropping it cancels the order, and withdraws its offer.
    pub fn start(self: &Arc<Self>, mut order: Order) -> BoxStream<'static, Event> {
        let mut job = self.job();
        let gateway = order.repository_mut().and_then(|one| one.gateway);
        let order = gateway
            .map_or(Ok(()), |number| self.listen(&mut job, number))
            .map(|()| order);
        let (sender, result) = oneshot::channel();
        tokio::spawn(Arc::clone(self).work(job.clone(), order, sender));

        let state = (job.cancel.clone().drop_guard(), job, result.fuse());
        let events = stream::unfold(state, |(guard, job, mut result)| async move {
            let event = match tokio::time::timeout(SIGN_OF_LIFE, &mut result).await {
                Ok(ended) => job
                    .status
                    .end(ended.unwrap_or_else(|error| Err(Failure::internal(&error)))),
                Err(_) => Event::Progress(job.status.progress()),
            };
            Some((event, (guard, job, result)))
        });
        events.boxed()
    }

    /// An order without progress fails at once, even if its work cannot end.
    async fn work(
        self: Arc<Self>,
        job: Job,
        order: Result<Order, Failure>,
        sender: oneshot::Sender<Result<Outcome, Failure>>,
    ) {
        self.tidy().await;
        let ticket_of =
            |result: &Result<Outcome, Failure>| Some(result.as_ref().ok()?.point.as_ref()?.ticket);
        let mut performing = Box::pin(async { self.perform(&job, order?).await });
        let offered = tokio::select! {
            result = &mut performing => {
                let ticket = ticket_of(&result);
                drop(sender.send(result));
                ticket
            }
            failure = job.status.stalled() => {
                drop(sender.send(Err(failure)));
                job.cancel.cancel();
                ticket_of(&performing.await)
            }
        };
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
            Order::Open(repository) => Reader::open(job, &repository)
                .await?
                .id()
                .clone_into(&mut outcome.id),
            Order::Mark {
                path,
                token,
                writes,
            } => mark(&path, &token, writes).await?,
            Order::List(repository) => {
                outcome.snapshots = Reader::open(job, &repository).await?.snapshots().await?
            }
            Order::Measure(names) => return shadows::measure(job, &names).await,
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
        let spares = restore_copies::run(
            job,
            &order.repository,
            (&order.snapshot, order.bytes),
            &names,
            &items,
        )
        .await?;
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
        let spares = shadows::take(job, &items).await?;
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
            Source::Bind { path, pause_limit } => {
                (outcome.sizes, moment) =
                    point::of_bind(job, Path::new(&path), (&items, &spares), pause_limit).await?;
                outcome.sizes.iter().sum()
            }
            Source::Output { task, command } => {
                for_each(&items, &spares, begin_change).await?;
                let made = command::run(job, task, &command, &folder).await;
                outcome = made.inspect_err(|_| discard(spares.clone()))?;
                outcome.bytes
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
