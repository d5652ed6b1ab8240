//! [`Node`], the state of one step in a build.

use std::sync::Arc;

use shoal_buildkit::pb;
use shoal_image::Digest;
use tokio::sync::watch;

use super::graph::Vertex;
use super::link::Link;
use super::report::Report;
use super::runs::defect;
use super::steps::HitRecord;
use crate::BuildError;
use crate::cache::StepResult;
use crate::operation::Step;
use crate::progress::Progress;
use crate::remote_cache::Hit;

/// A step, and what the steps behind it wait for.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) vertex: Vertex,
    pub(crate) step: Step,
    pub(crate) report: Report,
    /// The same step in another build; `None` if this build performs the step.
    pub(super) link: Option<Link>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    is_started: bool,
    /// Whether another step, or the client, needs the files.
    is_needed: bool,
    probe: Option<Probe>,
    /// The result in a cache outside of this node, and how the cache of this node would find it.
    hit: Option<(Hit, HitRecord)>,
    /// The files of an operation, from the moment before `probe` tells their contents.
    found: Option<StepResult>,
    result: Option<Result<StepResult, BuildError>>,
}

/// What is known of a step without running it.
#[derive(Debug, Clone)]
pub(crate) struct Probe {
    pub(crate) definition: Digest,
    /// Definition for caches outside of this node: see [`super::work::Work::portable`].
    pub(crate) portable: Digest,
    /// Contents of all outputs; `None` if the step has to run first.
    pub(crate) contents: Option<Arc<[Digest]>>,
    /// Whether this step, or one before it, ignores the cache. The definitions of the steps behind it then
    /// say nothing about their files.
    pub(crate) is_fresh: bool,
    /// Whether this node has made the files by a step. Another node may then have others for the same definition.
    pub(crate) is_own: bool,
}

impl Node {
    pub(crate) fn new(vertex: Vertex, step: Step, progress: Arc<Progress>) -> Self {
        Self {
            report: Report::new(progress, &vertex),
            vertex,
            step,
            link: None,
            state: watch::Sender::default(),
        }
    }

    /// Returns whether the step only gets a folder of the client.
    pub(crate) fn is_client_folder(&self) -> bool {
        let source = match &self.vertex.op.op {
            Some(pb::op::Op::Source(source)) => &source.identifier,
            _ => return false,
        };
        source.starts_with("local://")
    }

    /// Returns the IDs of the step's cache mounts.
    pub(super) fn cache_mounts(&self) -> Vec<&str> {
        let Some(pb::op::Op::Exec(exec)) = &self.vertex.op.op else {
            return Vec::new();
        };
        let caches = exec
            .mounts
            .iter()
            .filter_map(|mount| mount.cache_opt.as_ref());
        caches.map(|cache| cache.id.as_str()).collect()
    }

    pub(crate) fn ignores_cache(&self) -> bool {
        self.vertex.metadata.ignore_cache
    }

    /// Notes that the step begins. Returns false if it has begun before.
    pub(crate) fn begin(&self) -> bool {
        self.state
            .send_if_modified(|state| !std::mem::replace(&mut state.is_started, true))
    }

    pub(crate) fn publish(&self, probe: Probe) {
        self.state.send_modify(|state| {
            // Other steps may have seen contents that a cache has lost since. They notice that when they get the
            // files.
            let known = state.probe.as_ref();
            let is_known = known.is_some_and(|known| known.contents.is_some());
            if probe.contents.is_some() || !is_known {
                state.probe = Some(probe);
            }
        });
    }

    /// Publishes a result on this node. Cached steps behind it may end the build before [`Self::finish`] is called,
    /// and an exported cache must contain the result then, too.
    pub(crate) fn publish_found(&self, probe: Probe, found: &StepResult) {
        self.state
            .send_modify(|state| state.found = Some(found.clone()));
        self.publish(probe);
    }

    /// Publishes a result that lies in a cache outside of this node.
    pub(crate) fn publish_hit(&self, probe: Probe, hit: &Hit, record: HitRecord) {
        self.state.send_modify(|state| {
            state.probe = Some(probe);
            state.hit = Some((hit.clone(), record));
        });
    }

    pub(crate) fn finish(&self, result: Result<StepResult, BuildError>) {
        self.state.send_modify(|state| state.result = Some(result));
    }

    /// Waits until it is known whether the step has to run.
    pub(crate) async fn probe(&self) -> Result<Probe, BuildError> {
        let mut state = self.state.subscribe();
        let is_known = |state: &State| state.probe.is_some() || state.result.is_some();
        let state = state.wait_for(is_known).await.map_err(|_| defect())?;
        match (&state.result, &state.probe) {
            (Some(Err(error)), _) => Err(error.clone()),
            (_, Some(probe)) => Ok(probe.clone()),
            (_, None) => Err(defect()),
        }
    }

    /// Returns the last published state, also of a step that was cancelled afterwards.
    pub(super) fn last_probe(&self) -> Option<Probe> {
        self.state.borrow().probe.clone()
    }

    /// Returns this step in the build that performs it.
    pub(super) fn original(&self) -> &Self {
        self.link.as_ref().map_or(self, |link| link.node.original())
    }

    /// Returns the result if the step has one by now.
    pub(crate) fn ended(&self) -> Option<StepResult> {
        let state = self.state.borrow();
        state.found.clone().or_else(|| state.result.clone()?.ok())
    }

    /// Returns the result in a cache outside of this node, if the step has found one.
    pub(crate) fn hit(&self) -> Option<Hit> {
        Some(self.unloaded()?.0)
    }

    /// Returns what [`Self::hit`] does, and how the cache of this node would find the result.
    pub(crate) fn unloaded(&self) -> Option<(Hit, HitRecord)> {
        self.state.borrow().hit.clone()
    }

    /// Returns the portable definition of the step, if it is known by now.
    pub(crate) fn portable(&self) -> Option<Digest> {
        Some(self.state.borrow().probe.as_ref()?.portable)
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.state.borrow().is_needed
    }

    pub(crate) async fn until_needed(&self) {
        let mut state = self.state.subscribe();
        // This fails only after the end of `self`.
        drop(state.wait_for(|state| state.is_needed).await);
    }

    /// Returns the result of the step. Runs the step if necessary.
    pub(crate) async fn result(&self) -> Result<StepResult, BuildError> {
        self.state
            .send_if_modified(|state| !std::mem::replace(&mut state.is_needed, true));
        let mut state = self.state.subscribe();
        let state = state.wait_for(|state| state.result.is_some()).await;
        let result = state.map_err(|_| defect())?.result.clone();
        result.unwrap_or_else(|| Err(defect()))
    }

    /// Adds the step and its lines in the Dockerfile to an error, and shows the error. Leaves errors of other
    /// steps as they are.
    pub(crate) fn blame(&self, error: BuildError) -> BuildError {
        if error.vertex.is_some() {
            return error;
        }
        let mut error = error.at(self.vertex.digest);
        if error.locations.is_empty() {
            error.locations = self.vertex.locations();
        }
        if let Some(step) = &mut error.failed_step {
            // Another build may have started the step, whose inputs have other names there.
            Arc::make_mut(step).op = self.vertex.op.clone();
        }
        self.report.fail(&error);
        error
    }
}
