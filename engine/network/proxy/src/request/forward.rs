//! Brings a request to a task: chooses one, waits for one, and tries again where that is safe.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use shoal_proto::id::TaskId;
use shoal_proto::network::requests::Outcome;
use tokio::time::{Instant, timeout_at};

use super::decision::Reply;
use super::upload::{Progress, Upload};
use crate::limits;
use crate::meter::Measurement;
use crate::routing::Destination;
use crate::server::connection::Connection;
use crate::sticky::Token;
use crate::target::{ConnectError, Lease, Target};

const NO_TASK: Reply = Reply::Text(
    StatusCode::SERVICE_UNAVAILABLE,
    "no task of the service is ready\n",
);
const REFUSED: Reply = Reply::Text(
    StatusCode::SERVICE_UNAVAILABLE,
    "the service's tasks accept no connection: they must listen on the route's port, and not only \
     on localhost\n",
);
pub(super) const NO_ANSWER: Reply =
    Reply::Text(StatusCode::BAD_GATEWAY, "the task gave no valid answer\n");
const LATE_ANSWER: Reply = Reply::Text(
    StatusCode::GATEWAY_TIMEOUT,
    "the task did not answer in time\n",
);

/// The attempt that has got an answer.
pub(super) struct Attempt {
    pub(super) target: Arc<Target>,
    pub(super) lease: Lease,
    pub(super) measurement: Measurement,
}

enum Setback {
    /// The task has got nothing, so any request can go to another.
    Unsent(Box<Request<Upload>>),
    /// The task has given no answer, but may have acted.
    Unanswered,
    Final(Reply),
}

pub(super) struct Forwarding<'a> {
    connection: &'a Connection,
    destination: Arc<Destination>,
    /// The measurement of the whole request.
    client: &'a mut Measurement,
    arrived: Instant,
    deadline: Instant,
    pause: Duration,
    /// The tasks that have failed since the last pause.
    tried: Vec<TaskId>,
    /// The tasks whose refusal was counted. A waiting request asks the same task many times.
    blamed: Vec<TaskId>,
    /// Whether an attempt has failed. Pooled connections are then suspect too.
    is_retry: bool,
    /// Whether a cookie has chosen the task of the present attempt.
    is_pinned: bool,
    /// Whether the last attempt has used a connection from the pool.
    was_pooled: bool,
    /// Whether a task itself has refused the last connection.
    was_refused: bool,
}

impl<'a> Forwarding<'a> {
    pub(super) fn new(
        connection: &'a Connection,
        destination: Arc<Destination>,
        client: &'a mut Measurement,
        now: Instant,
    ) -> Self {
        Self {
            connection,
            destination,
            client,
            arrived: now,
            deadline: now + limits::WAIT,
            pause: limits::FIRST_PAUSE,
            tried: Vec::new(),
            blamed: Vec::new(),
            is_retry: false,
            is_pinned: false,
            was_pooled: false,
            was_refused: false,
        }
    }

    pub(super) async fn run(
        &mut self,
        mut request: Request<Upload>,
    ) -> Result<(Response<Incoming>, Attempt), Reply> {
        // A request arrives at most twice, so one that crashes its task cannot crash them all.
        let mut spare = copy_if_repeatable(&request);
        let cookie = self.destination.cookie.as_ref();
        let token = cookie.and_then(|cookie| cookie.read(request.headers()));
        loop {
            let now = Instant::now();
            let pinned = token.and_then(|token| self.pinned(token)).cloned();
            self.is_pinned = pinned.is_some();
            let choice = || choose(&self.destination.targets, &self.tried, now).cloned();
            let Some(target) = pinned.or_else(choice) else {
                Box::pin(self.wait()).await?;
                continue;
            };

            let task = target.task;
            request = match self.attempt(target, request, now).await {
                Ok((mut response, attempt)) => {
                    if let Some(cookie) =
                        self.destination.cookie.as_ref().filter(|_| !self.is_pinned)
                    {
                        cookie.set(attempt.target.token, response.headers_mut());
                    }
                    return Ok((response, attempt));
                }
                Err(Setback::Unsent(_)) if Instant::now() >= self.deadline => {
                    return Err(if self.was_refused { REFUSED } else { NO_TASK });
                }
                Err(Setback::Unsent(request)) => *request,
                Err(Setback::Unanswered) => spare.take().ok_or(NO_ANSWER)?,
                Err(Setback::Final(reply)) => return Err(reply),
            };

            // A session does not move only because the task has closed a pooled connection.
            if !(self.is_pinned && self.was_pooled) {
                self.tried.push(task);
            }
            self.is_retry = true;
            self.follow_table()?;
        }
    }

    /// Returns the task that a cookie names, unless it has left, is silent or has failed this request.
    fn pinned(&self, token: Token) -> Option<&Arc<Target>> {
        let mut targets = self.destination.targets.iter();
        let target = targets.find(|target| target.token == token)?;
        (!target.is_silent() && !self.tried.contains(&target.task)).then_some(target)
    }

    async fn attempt(
        &mut self,
        target: Arc<Target>,
        request: Request<Upload>,
        now: Instant,
    ) -> Result<(Response<Incoming>, Attempt), Setback> {
        let mut measurement = target.meter.begin(now);
        if self.is_pinned {
            measurement.note_pinned();
        }
        let is_http2 = request.version() == Version::HTTP_2;
        let pooled = (!self.is_retry).then(|| target.reuse(self.connection.worker, is_http2, now));
        self.was_pooled = matches!(pooled, Some(Some(_)));
        let lease = match pooled.flatten() {
            Some(lease) => Some(lease),
            // Boxed, because a TLS handshake would make the future of each request large.
            None => Box::pin(self.connect(&target, is_http2, &mut measurement)).await,
        };
        let Some(mut lease) = lease else {
            return Err(Setback::Unsent(Box::new(request)));
        };

        measurement.note(Outcome::Abandoned);
        self.client.note(Outcome::Abandoned);
        let progress = request.body().progress();
        let limit = if is_http2 {
            limits::QUIET
        } else {
            limits::ANSWER
        };
        let sent = unless_stalled(lease.send(request), progress.as_deref(), now, limit).await;
        let setback = match sent {
            Some(Ok(response)) => {
                let attempt = Attempt {
                    target,
                    lease,
                    measurement,
                };
                return Ok((response, attempt));
            }
            Some(Err(mut error)) => match error.take_message() {
                Some(request) => {
                    measurement.withdraw();
                    return Err(Setback::Unsent(Box::new(request)));
                }
                None => Setback::Unanswered,
            },
            None => Setback::Final(LATE_ANSWER),
        };

        if let Some(&status) = progress.as_ref().and_then(|progress| progress.fault.get()) {
            let reply = Reply::Text(status, "the body of the request is incomplete\n");
            measurement.note(Outcome::ClientError);
            return Err(Setback::Final(reply));
        }
        measurement.count(true);
        measurement.note(Outcome::BrokenOff);
        self.client.note(Outcome::BrokenOff);
        Err(setback)
    }

    async fn connect(
        &mut self,
        target: &Target,
        is_http2: bool,
        measurement: &mut Measurement,
    ) -> Option<Lease> {
        let hop = self.connection.server.routing.load().hop.clone();
        let lease = target
            .connect(self.connection.worker, is_http2, hop.as_deref())
            .await;
        self.was_refused = matches!(lease, Err(ConnectError::Task));
        let is_at_fault = self.was_refused && !target.may_be_starting();
        if is_at_fault && !self.blamed.contains(&target.task) {
            self.blamed.push(target.task);
            measurement.count(true);
            measurement.note(Outcome::Refused);
        }
        if self.was_refused {
            self.client.note(Outcome::Refused);
        }
        lease.ok()
    }

    /// Waits for the next table, or for a pause after which the same tasks are worth another try.
    async fn wait(&mut self) -> Result<(), Reply> {
        // Before the look at the table, so that no new table is missed.
        let new_table = self.connection.server.new_table.notified();
        if self.follow_table()? {
            return Ok(());
        }

        if self.destination.is_starting {
            self.deadline = self.arrived + limits::WAIT_FOR_START;
        }

        let now = Instant::now();
        let until = match self.tried.is_empty() {
            true if now >= self.deadline => return Err(NO_TASK),
            true => self.deadline,
            false => now + self.pause,
        };
        let service = Arc::clone(&self.destination.service);
        let _permit = service.waiting.try_acquire().map_err(|_| NO_TASK)?;
        let _ = timeout_at(until, new_table).await;

        self.pause = limits::LONGEST_PAUSE.min(self.pause * 2);
        self.tried.clear();
        self.follow_table().map(drop)
    }

    /// Takes the route's tasks from the newest table. Returns whether that is another table.
    fn follow_table(&mut self) -> Result<bool, Reply> {
        let routing = self.connection.server.routing.load();
        let current = routing.current(&self.destination).ok_or(NO_TASK)?;
        let is_new = !Arc::ptr_eq(current, &self.destination);
        self.destination = Arc::clone(current);
        Ok(is_new)
    }
}

fn copy_if_repeatable(request: &Request<Upload>) -> Option<Request<Upload>> {
    let is_safe = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::OPTIONS
    );
    (is_safe && request.body().progress().is_none()).then(|| {
        let mut copy = Request::default();
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

/// Returns the less busy of two random tasks. Those that are silent or have failed lately come last.
fn choose<'a>(
    targets: &'a [Arc<Target>],
    tried: &[TaskId],
    now: Instant,
) -> Option<&'a Arc<Target>> {
    if tried.is_empty() {
        let chosen = less_busy_of_two(targets.len(), |index| &targets[index])?;
        if targets.len() == 1 || !chosen.is_avoided(now) {
            return Some(chosen);
        }
    }

    let untried = targets
        .iter()
        .filter(|target| !tried.contains(&target.task));
    let (avoided, sound): (Vec<_>, Vec<_>) = untried.partition(|target| target.is_avoided(now));
    let candidates = if sound.is_empty() { avoided } else { sound };
    less_busy_of_two(candidates.len(), |index| candidates[index])
}

fn less_busy_of_two<'a>(
    count: usize,
    get: impl Fn(usize) -> &'a Arc<Target>,
) -> Option<&'a Arc<Target>> {
    if count < 2 {
        return (count == 1).then(|| get(0));
    }

    let first = rand::random_range(0..count);
    let second = (first + rand::random_range(1..count)) % count;
    [get(first), get(second)]
        .into_iter()
        .min_by_key(|target| target.meter.open_requests())
}

/// Returns `None` if neither the answer nor a part of the upload has moved for the time `limit`.
async fn unless_stalled<T>(
    answer: impl Future<Output = T>,
    upload: Option<&Progress>,
    mut since: Instant,
    limit: Duration,
) -> Option<T> {
    let mut answer = pin!(answer);
    loop {
        if let Ok(answer) = timeout_at(since + limit, &mut answer).await {
            return Some(answer);
        }
        since = Some(upload?.moved.get()).filter(|moved| *moved > since)?;
    }
}
