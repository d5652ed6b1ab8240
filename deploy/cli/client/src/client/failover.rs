//! Sends the requests of a context to one of its managers, and takes another manager if that one
//! is silent, refuses connections, or has no leader.
//!
//! ## Design notes
//! - Only reads find out whether a manager works (`choice.rs`). A write goes to a manager that has
//!   just answered, and is sent once: after a lost answer, nobody knows whether it was carried out.
//! - A read has no time limit, because some take minutes. While it waits, the choice is repeated.
//! - Only commands for the cluster move after their first request. The containers and uploads of
//!   other commands exist on one machine.
//! - The probes are routes of Docker's API, so they work with dockerd, too.
//! - The list of managers is fixed for a process. New managers reach later commands by `memory.rs`.

mod choice;
mod learn;
mod manager;
mod memory;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::anyhow;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::Warn;
use super::connection::Response;
use super::request::Payload;
use super::scope::Scope;
use crate::endpoint::{Endpoint, tls};
use manager::Manager;
use memory::Memory;

/// Time for which a manager is awaited alone. A read waits so long before a new choice, and the
/// choice waits so long before it tries the other managers. Of 3 s, half remains for their login.
const PATIENCE: Duration = Duration::from_millis(750);

/// Time between two pings of a manager in use. A command that has begun waits twice so long for its manager before it
/// asks the others: a login can be slow, and the command may have left an upload or a build on that machine.
const PING_PERIOD: Duration = Duration::from_secs(5);

/// Periods without the answer to a ping after which the writes and streams of a manager are given up. Over ssh, a ping
/// can wait behind an upload.
const SILENT_PERIODS: u32 = 3;

/// The managers of a context.
#[derive(Debug, Clone)]
pub(crate) struct Managers {
    /// Name of the context.
    pub(crate) context: String,
    /// Addresses that the context names, at least one. The docker CLI uses the first.
    pub(crate) named: Vec<String>,
    /// Id of the cluster. With `None`, the first manager tells it.
    pub(crate) cluster: Option<String>,
    /// `None` if the context has no files for TLS.
    pub(crate) tls: Option<tls::Settings>,
    /// File in which commands keep their knowledge of the cluster.
    pub(crate) memory_path: PathBuf,
    pub(crate) warn: Warn,
}

impl Managers {
    /// Returns the named addresses, followed by those that earlier commands have learned.
    pub(crate) fn addresses(&self) -> Vec<String> {
        Memory::read(self).addresses()
    }
}

/// The result of the latest choice of a manager.
#[derive(Debug)]
struct Choice {
    made_at: Instant,
    /// Index of the manager, or the reasons why none can be used.
    result: Result<usize, String>,
}

#[derive(Debug)]
pub(super) struct Failover {
    context: Managers,
    scope: Scope,
    /// The first manager of the context has the index 0.
    managers: Vec<Manager>,
    memory: Mutex<Memory>,
    /// Index of the manager in use.
    current: AtomicUsize,
    /// Whether a choice has succeeded.
    has_chosen: AtomicBool,
    /// Locked during a choice, so that simultaneous requests share it. `None` before the first.
    choice: tokio::sync::Mutex<Option<Choice>>,
    ping_period: Duration,
}

impl Failover {
    pub(super) fn new(context: Managers, scope: Scope) -> anyhow::Result<Self> {
        let memory = Memory::read(&context);
        let open = |address| Manager::new(address, context.tls.as_ref());
        let managers = memory.addresses().into_iter().map(open);
        let managers = managers.collect::<anyhow::Result<Vec<_>>>()?;
        anyhow::ensure!(!managers.is_empty(), "it names no manager");

        Ok(Self {
            context,
            scope,
            managers,
            memory: Mutex::new(memory),
            current: AtomicUsize::new(0),
            has_chosen: AtomicBool::new(false),
            choice: tokio::sync::Mutex::default(),
            ping_period: PING_PERIOD,
        })
    }

    /// Returns whether the command can neither take another manager nor learn of one.
    pub(super) fn is_needless(&self) -> bool {
        self.managers.len() == 1 && !self.scope.concerns_cluster()
    }

    /// Returns the address of the manager in use. Before a request, that is the first manager.
    pub(super) fn endpoint(&self) -> &Endpoint {
        self.managers[self.current.load(Ordering::Relaxed)].endpoint()
    }

    /// Returns the highest API version of the manager in use; `None` if it names none.
    pub(super) async fn version(self: &Arc<Self>) -> anyhow::Result<Option<String>> {
        Ok(self.managers[self.chosen().await?].version())
    }

    pub(super) async fn send(
        self: &Arc<Self>,
        method: Method,
        target: &str,
        headers: &[(&str, String)],
        payload: Payload,
    ) -> anyhow::Result<Response> {
        let index = self.chosen().await?;
        if !self.scope.concerns_cluster() || self.managers.len() == 1 {
            let manager = &self.managers[index];
            return manager.send(method, target, headers, payload).await;
        }

        let is_read = matches!(method, Method::GET | Method::HEAD)
            && matches!(payload, Payload::None)
            && headers.iter().all(|(name, _)| *name != "upgrade");
        if is_read {
            return self.read(index, method, target, headers).await;
        }

        let index = match self.managers[index].has_just_served() {
            true => index,
            false => self.choose().await?,
        };
        let manager = &self.managers[index];
        let result = manager.send(method, target, headers, payload).await;
        result.map_err(|error| unknown_outcome(manager, &error))
    }

    /// Repeats the request at most once for each manager.
    async fn read(
        self: &Arc<Self>,
        mut index: usize,
        method: Method,
        target: &str,
        headers: &[(&str, String)],
    ) -> anyhow::Result<Response> {
        let send_to = |index: usize| {
            self.managers[index].send(method.clone(), target, headers, Payload::None)
        };

        for _ in &self.managers {
            let result = tokio::select! {
                biased;
                result = send_to(index) => result,
                other = self.successor(index) => {
                    index = other;
                    continue;
                }
            };

            index = match result {
                Ok(response) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    return Ok(response);
                }
                // A working manager has this status, too, if it cannot reach a node.
                Ok(response) => match self.choose().await {
                    Ok(other) if other != index => other,
                    Ok(_) | Err(_) => return Ok(response),
                },
                Err(_) => self.choose().await?,
            };
        }
        send_to(index).await
    }

    /// Returns when a choice prefers another manager to the one with `index`.
    async fn successor(self: &Arc<Self>, index: usize) -> usize {
        loop {
            sleep(PATIENCE).await;
            if let Ok(other) = self.choose().await
                && other != index
            {
                return other;
            }
        }
    }

    /// Returns the index of the manager in use. The first call chooses one.
    async fn chosen(self: &Arc<Self>) -> anyhow::Result<usize> {
        match self.has_chosen.load(Ordering::Acquire) {
            true => Ok(self.current.load(Ordering::Relaxed)),
            false => self.choose().await,
        }
    }

    /// Returns the index of a manager that has answered during this call.
    async fn choose(self: &Arc<Self>) -> anyhow::Result<usize> {
        let asked_at = Instant::now();
        let mut latest = self.choice.lock().await;
        if let Some(choice) = latest.as_ref().filter(|choice| choice.made_at > asked_at) {
            return choice.result.clone().map_err(anyhow::Error::msg);
        }

        let result = self.find().await;
        if let Ok(index) = result {
            self.take(index);
        }

        *latest = Some(Choice {
            made_at: Instant::now(),
            result: result.as_ref().copied().map_err(|why| format!("{why:#}")),
        });
        result
    }

    fn take(self: &Arc<Self>, index: usize) {
        let former = self.current.swap(index, Ordering::Relaxed);
        self.has_chosen.store(true, Ordering::Release);

        let manager = &self.managers[index];
        if former != index {
            let consequence = match self.scope {
                Scope::Engine => "; containers and images are those of that machine",
                Scope::Cluster | Scope::Report | Scope::FirstManager => "",
            };
            self.warn(&format!(
                "WARNING: using the manager {} instead of {}{consequence}",
                manager.address, self.managers[former].address
            ));
        }

        if self.managers.len() > 1 && !manager.is_watched.swap(true, Ordering::Relaxed) {
            tokio::spawn(watch(Arc::downgrade(self), index, self.ping_period));
        }
    }

    fn warn(&self, text: &str) {
        (self.context.warn)(text);
    }

    /// Returns whether a manager other than the one with `index` answers.
    async fn reaches_another(&self, index: usize) -> bool {
        let others = self.managers.iter().enumerate();
        let others = others.filter(|(other, _)| *other != index);
        let pings = others.map(|(_, manager)| manager.answers_within(self.ping_period));
        futures::future::join_all(pings).await.contains(&true)
    }
}

/// Closes the connections to a manager when it has fallen silent, so that its writes and streams
/// fail instead of waiting forever. They stay open while no other manager answers either: then the
/// client's own network or login is more likely at fault.
async fn watch(failover: Weak<Failover>, index: usize, period: Duration) -> Option<()> {
    let mut ticks = tokio::time::interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let failover = failover.upgrade()?;
        let manager = &failover.managers[index];

        let limit = SILENT_PERIODS * period;
        let deadline = Instant::now() + limit;
        if manager.answers_within(limit).await {
            continue;
        }
        // A refused ping fails at once, and its daemon may only be restarting.
        sleep_until(deadline).await;
        if !manager.answers_within(PATIENCE).await && failover.reaches_another(index).await {
            failover.warn(&format!(
                "WARNING: the manager {} no longer answers",
                manager.address
            ));
            manager.disconnect();
            manager.is_watched.store(false, Ordering::Relaxed);
            return None;
        }
    }
}

/// Keeps only the text of the cause, because the program does not print a broken pipe.
fn unknown_outcome(manager: &Manager, cause: &anyhow::Error) -> anyhow::Error {
    anyhow!(
        "{cause:#}\nThe manager {} may have carried out the request, so it was not repeated. \
         Check the result before you run the command again.",
        manager.address
    )
}
