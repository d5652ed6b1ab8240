//! [`Trace`], the state of a build as its messages tell it.

use std::collections::{BTreeMap, HashMap};

use shoal_buildkit::control::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use shoal_proto::time::Timestamp;

/// End of the error of a step that worked when its build was cancelled.
const CANCELLED: &str = "context canceled";

/// The steps of a build and their warnings.
#[derive(Debug, Default)]
pub(super) struct Trace {
    pub(super) steps: Vec<Step>,
    /// Numbers of the steps that have started, in the order of their start.
    pub(super) started: Vec<usize>,
    /// Number of the step of each vertex.
    by_digest: HashMap<String, usize>,
    /// Number of the step of each progress group.
    by_group: HashMap<String, usize>,
}

/// One line of the display: a vertex, or several of one progress group.
#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) name: String,
    vertexes: BTreeMap<String, Vertex>,
    /// Start and end of each time when the step worked.
    work: BTreeMap<Timestamp, Option<Timestamp>>,
    /// Transfers and parts of the step, in the order of their appearance.
    pub(super) statuses: Vec<VertexStatus>,
    pub(super) warnings: Vec<VertexWarning>,
    /// Whether the failure has been shown.
    is_reported: bool,
}

/// Numbers of the steps that a message has changed.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) steps: Vec<usize>,
    /// Output of steps, with the seconds since the step began to work.
    pub(super) output: Vec<(usize, f64, bytes::Bytes)>,
}

impl Trace {
    pub(super) fn apply(&mut self, message: &StatusResponse) -> Changes {
        let mut changes = Changes::default();
        for vertex in &message.vertexes {
            changes.steps.push(self.apply_vertex(vertex));
        }
        for status in &message.statuses {
            if let Some(number) = self.number(&status.vertex) {
                self.steps[number].apply_status(status);
                changes.steps.push(number);
            }
        }
        for warning in &message.warnings {
            if let Some(number) = self.number(&warning.vertex) {
                self.steps[number].warnings.push(warning.clone());
                changes.steps.push(number);
            }
        }
        for log in &message.logs {
            if let Some(number) = self.number(&log.vertex) {
                let seconds = self.steps[number].seconds_of(log);
                changes.output.push((number, seconds, log.msg.clone()));
            }
        }
        changes
    }

    fn number(&self, digest: &str) -> Option<usize> {
        self.by_digest.get(digest).copied()
    }

    fn apply_vertex(&mut self, vertex: &Vertex) -> usize {
        let number = match (self.number(&vertex.digest), &vertex.progress_group) {
            (Some(number), _) => number,
            (None, None) => self.add(&vertex.name),
            (None, Some(group)) => match self.by_group.get(&group.id) {
                Some(number) => *number,
                None => {
                    let number = self.add(&group.name);
                    self.by_group.insert(group.id.clone(), number);
                    number
                }
            },
        };
        self.by_digest.insert(vertex.digest.clone(), number);
        let step = &mut self.steps[number];
        let had_started = step.has_started();
        step.apply_vertex(vertex);
        if !had_started && step.has_started() {
            self.started.push(number);
        }
        number
    }

    fn add(&mut self, name: &str) -> usize {
        self.steps.push(Step {
            name: name.to_owned(),
            ..Step::default()
        });
        self.steps.len() - 1
    }

    /// Returns the number of finished steps and that of all.
    pub(super) fn counts(&self) -> (usize, usize) {
        let finished = self.steps.iter().filter(|step| step.has_finished());
        (finished.count(), self.steps.len())
    }

    /// Returns the numbers of steps that have failed since the last call.
    pub(super) fn new_failures(&mut self) -> Vec<usize> {
        let started = self.started.iter().copied();
        let failures = started.filter(|number| {
            let step = &mut self.steps[*number];
            step.has_failed() && !std::mem::replace(&mut step.is_reported, true)
        });
        failures.collect()
    }

    /// Returns the warnings of all steps.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &VertexWarning> {
        self.steps.iter().flat_map(|step| &step.warnings)
    }
}

impl Step {
    fn apply_vertex(&mut self, vertex: &Vertex) {
        // A second build can announce a step that works already.
        let known = self.vertexes.get(&vertex.digest);
        if vertex.started.is_none() && known.is_some_and(|known| known.started.is_some()) {
            return;
        }
        if let Some(start) = vertex.started.as_ref().map(timestamp) {
            let end = vertex.completed.as_ref().map(timestamp);
            self.work.insert(start, end);
        }
        self.vertexes.insert(vertex.digest.clone(), vertex.clone());
    }

    fn apply_status(&mut self, status: &VertexStatus) {
        match self.statuses.iter_mut().find(|known| known.id == status.id) {
            Some(known) => known.clone_from(status),
            None => self.statuses.push(status.clone()),
        }
    }

    pub(super) fn has_started(&self) -> bool {
        !self.work.is_empty()
    }

    /// Returns whether the step has ended its work. It can begin again.
    pub(super) fn has_finished(&self) -> bool {
        self.has_started() && self.work.values().all(Option::is_some)
    }

    pub(super) fn is_cached(&self) -> bool {
        self.has_finished() && self.vertexes.values().all(|vertex| vertex.cached)
    }

    pub(super) fn error(&self) -> Option<&str> {
        let mut errors = self.vertexes.values().map(|vertex| vertex.error.as_str());
        errors.find(|error| !error.is_empty())
    }

    pub(super) fn was_cancelled(&self) -> bool {
        self.error().is_some_and(|error| error.ends_with(CANCELLED))
    }

    /// Returns whether the step failed by itself.
    pub(super) fn has_failed(&self) -> bool {
        self.error().is_some() && !self.was_cancelled()
    }

    /// Returns the time when the step ended.
    pub(super) fn end(&self) -> Option<Timestamp> {
        self.work.values().copied().max().flatten()
    }

    /// Returns the seconds that the step has worked. Times that overlap count once.
    pub(super) fn seconds(&self, now: Timestamp) -> f64 {
        let mut seconds = 0.0;
        let mut counted = Timestamp::ZERO;
        for (start, end) in &self.work {
            let end = end.unwrap_or(now);
            seconds += end.since((*start).max(counted)).as_secs_f64();
            counted = counted.max(end);
        }
        seconds
    }

    fn seconds_of(&self, log: &VertexLog) -> f64 {
        let start = self.work.keys().next_back();
        match (start, &log.timestamp) {
            (Some(start), Some(time)) => timestamp(time).since(*start).as_secs_f64(),
            _ => 0.0,
        }
    }
}

/// Returns the seconds that a transfer has taken until its last message.
pub(super) fn status_seconds(status: &VertexStatus, now: Timestamp) -> f64 {
    let start = status.started.as_ref().map(timestamp);
    let end = status.completed.as_ref().map_or(now, timestamp);
    start.map_or(0.0, |start| end.since(start).as_secs_f64())
}

pub(super) fn timestamp(time: &prost_types::Timestamp) -> Timestamp {
    let seconds = time.seconds.saturating_mul(1_000_000_000);
    Timestamp(seconds.saturating_add(i64::from(time.nanos)))
}
