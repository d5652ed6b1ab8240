//! The logs without `max-size`: they share a budget, and the logs of tasks outlive their containers.
//!
//! ## Design notes
//! - The shim rotates such a log, and lets it have the whole budget at most. So one log cannot fill the disk, also
//!   while no daemon runs. The sweep enforces the sum.
//! - The removal of a task's container moves its log to `logs/SERVICE/` in the data root. The file's name has all facts.
//! - A container that is older than the budget has one file without a limit. Its user has never agreed to lose lines,
//!   so the sweep counts it only while the disk is nearly full.

mod archive;
mod budget;
mod plan;
mod sweep;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use shoal_kit::blocking::try_run;
use shoal_proto::error::Failure;
use shoal_proto::id::{ServiceId, TaskId};

pub(crate) use self::archive::Archive;
pub use self::archive::{EndedLog, Wanted};
pub(crate) use self::budget::Budget;
use crate::container::logs::log_stream;
use crate::container::record::Record;
use crate::container::{LogOptions, LogStream};
use crate::engine::{Engine, Inner};

/// Handle on the logs of this node's tasks.
#[derive(Debug, Clone)]
pub struct TaskLogs(Arc<Inner>);

impl Engine {
    pub fn task_logs(&self) -> TaskLogs {
        TaskLogs(Arc::clone(self.inner()))
    }
}

impl TaskLogs {
    /// Returns the log of a task whose container is gone.
    pub fn kept(&self, task: TaskId) -> Option<EndedLog> {
        self.0.task_logs.get(task)
    }

    pub async fn read(&self, log: &EndedLog, options: LogOptions) -> Result<LogStream, Failure> {
        log_stream::open_closed(&self.0, self.0.task_logs.path(log), options).await
    }

    /// Returns the logs of a service's ended tasks that may have wanted lines.
    pub async fn ended(
        &self,
        service: ServiceId,
        wanted: Wanted,
    ) -> Result<Vec<EndedLog>, Failure> {
        self.blocking(move |inner| {
            let mut logs = inner.task_logs.select(service, wanted)?;
            // The cluster deletes a task some time before the node removes its container.
            let containers = inner.containers.all();
            let present = containers.iter().filter_map(|container| {
                let record = container.record();
                EndedLog::of(&record).filter(|_| !record.state.phase.has_process())
            });
            logs.extend(present.filter(|log| log.service == service && wanted.overlaps(log)));
            Ok(logs)
        })
        .await
    }

    /// Returns the services of the kept logs.
    pub fn services(&self) -> BTreeSet<ServiceId> {
        self.0.task_logs.services()
    }

    /// Returns whether a log was kept since the last call.
    pub fn take_news(&self) -> bool {
        self.0.task_logs.take_news()
    }

    /// Removes the kept logs of services.
    pub async fn forget(&self, services: BTreeSet<ServiceId>) -> Result<(), Failure> {
        let forget = move |inner: &Inner| {
            let mut services = services.iter();
            services.try_for_each(|service| inner.task_logs.forget_service(*service))
        };
        self.blocking(forget).await
    }

    /// Returns the free space on the disk of the logs.
    pub async fn free_bytes(&self) -> Result<u64, Failure> {
        self.blocking(|inner| Ok(inner.task_logs.disk()?.free_bytes))
            .await
    }

    /// Removes expired logs, and lines beyond the budget. Returns the space by which the logs may grow before a sweep
    /// has work, which is 0 if this one had some.
    pub async fn sweep(&self, is_disk_nearly_full: bool) -> Result<u64, Failure> {
        self.blocking(move |inner| sweep::sweep(inner, is_disk_nearly_full))
            .await
    }

    /// Returns the space of all logs on this node, by the name of their service or plain container.
    pub async fn usage(&self) -> Result<Vec<(String, u64)>, Failure> {
        self.blocking(sweep::usage).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let inner = Arc::clone(&self.0);
        try_run(move || work(&inner).map_err(|error| Failure::internal(&error))).await
    }
}

/// Returns whether a container has a JSON log whose size nobody has chosen.
fn lacks_own_limit(record: &Record) -> bool {
    let log = &record.host_config.log_config;
    log.kind == "json-file" && !log.config.contains_key("max-size")
}
