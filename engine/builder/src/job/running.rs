//! [`Builds`], the builds that run now.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{BuildRequest, Job};
use crate::BuildError;
use crate::gateway::Bridge;
use crate::progress::Progress;

/// How long calls wait for a build that has not begun. Clients call `Status` and `Ping` at the same time as
/// `Solve`.
const BUILD_WAIT: Duration = Duration::from_secs(5);

/// Number of ended builds whose messages stay in memory, for clients whose call of `Status` arrives late.
const ENDED_BUILDS: usize = 16;

/// A running build.
#[derive(Debug)]
pub struct Build {
    pub request: BuildRequest,
    pub job: Arc<Job>,
    /// What the client uses to drive the build step by step.
    pub bridge: Arc<Bridge>,
    pub started: Timestamp,
}

/// The running builds of all clients.
#[derive(Debug, Default)]
pub struct Builds {
    by_id: Mutex<HashMap<String, Arc<Build>>>,
    ended: Mutex<VecDeque<(String, Arc<Progress>)>>,
    /// Number of builds that have begun.
    begun: watch::Sender<u64>,
}

impl Builds {
    fn by_id(&self) -> MutexGuard<'_, HashMap<String, Arc<Build>>> {
        self.by_id.lock()
    }

    pub fn get(&self, id: &str) -> Option<Arc<Build>> {
        self.by_id().get(id).cloned()
    }

    /// Returns the messages of a build that has just ended.
    pub fn ended(&self, id: &str) -> Option<Arc<Progress>> {
        let ended = self.ended.lock();
        let mut found = ended.iter().rev().filter(|build| build.0 == id);
        found.next().map(|build| Arc::clone(&build.1))
    }

    pub fn all(&self) -> Vec<Arc<Build>> {
        self.by_id().values().cloned().collect()
    }

    /// Returns a build. Waits a few seconds if it has not begun.
    ///
    /// # Errors
    /// Fails if there is no such build.
    pub async fn wait(&self, id: &str) -> Result<Arc<Build>, BuildError> {
        let mut begun = self.begun.subscribe();
        let found = timeout(BUILD_WAIT, async {
            loop {
                if let Some(build) = self.get(id) {
                    return Some(build);
                }
                if self.ended(id).is_some() {
                    return None;
                }
                begun.changed().await.ok()?;
            }
        });
        found.await.ok().flatten().ok_or_else(|| {
            Failure::not_found(format!("no build {id:?} is running; it may have ended")).into()
        })
    }

    /// Returns the messages of a build, which may begin and end while this call waits for it.
    pub(crate) async fn progress(&self, id: &str) -> Result<Arc<Progress>, BuildError> {
        match self.wait(id).await {
            Ok(build) => Ok(Arc::clone(&build.job.progress)),
            Err(error) => self.ended(id).ok_or(error),
        }
    }

    /// Adds a build until the returned value is dropped.
    pub(crate) fn add(self: &Arc<Self>, build: Arc<Build>) -> Result<Entry, BuildError> {
        let id = build.job.id.clone();
        let mut builds = self.by_id();
        if builds.contains_key(&id) {
            let text = format!("a build with the reference {id:?} is running already");
            return Err(Failure::conflict(text).into());
        }
        builds.insert(id.clone(), build);
        drop(builds);
        self.begun.send_modify(|begun| *begun += 1);
        Ok(Entry {
            builds: Arc::clone(self),
            id,
        })
    }
}

/// The place of a build in the list.
pub(crate) struct Entry {
    builds: Arc<Builds>,
    id: String,
}

impl Drop for Entry {
    fn drop(&mut self) {
        // The lock stays, so that callers always find the build in one of both lists.
        let mut running = self.builds.by_id();
        let Some(build) = running.remove(&self.id) else {
            return;
        };
        let mut ended = self.builds.ended.lock();
        ended.push_back((build.job.id.clone(), Arc::clone(&build.job.progress)));
        let surplus = ended.len().saturating_sub(ENDED_BUILDS);
        ended.drain(..surplus);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use shoal_kit::clock::SystemClock;

    use super::*;

    #[tokio::test]
    async fn a_waiting_client_gets_the_messages_of_a_very_short_build() {
        let builds = Builds::default();
        let mut waiting = Box::pin(builds.progress("short"));
        assert!(waiting.as_mut().now_or_never().is_none());

        let progress = Arc::new(Progress::new(Arc::new(SystemClock)));
        builds.begun.send_replace(1);
        builds
            .ended
            .lock()
            .push_back(("short".to_owned(), Arc::clone(&progress)));
        assert!(Arc::ptr_eq(&waiting.await.unwrap(), &progress));
    }
}
