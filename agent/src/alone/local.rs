//! The state that the tasks share, with or without a manager.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_kit::clock::Clock;
use shoal_proto::id::TaskId;
use tokio::sync::watch;

use super::recorder::Recorder;
use super::roster::Roster;
use crate::assignments::Assignments;
use crate::options::Storage;
use crate::reporter::Reporter;

/// The state that the parts of the agent share. Never lock `assignments` while `roster` is locked.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) assignments: Arc<Mutex<Assignments>>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) roster: Mutex<Roster>,
    pub(crate) recorder: Recorder,
    pub(crate) storage: Option<Storage>,
    /// The tasks that leave service because the machine shuts down.
    pub(crate) leaving: watch::Sender<BTreeSet<TaskId>>,
}

impl Local {
    pub(crate) fn new(storage: Option<Storage>, clock: &dyn Clock) -> Arc<Self> {
        Arc::new(Self {
            assignments: Arc::default(),
            reporter: Arc::default(),
            roster: Mutex::new(Roster::new(clock.now())),
            recorder: Recorder::default(),
            storage,
            leaving: watch::Sender::default(),
        })
    }
}
