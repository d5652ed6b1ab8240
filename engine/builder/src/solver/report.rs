//! [`Report`], which tells the client of a build about one step.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_buildkit::control;
use shoal_image::Digest;

use super::graph::Vertex;
use crate::BuildError;
use crate::progress::Progress;

/// End of the message with which clients recognise a cancelled step.
const CANCELLED: &str = "context canceled";

#[derive(Debug)]
pub(crate) struct Report {
    progress: Arc<Progress>,
    vertex: Mutex<control::Vertex>,
}

impl Report {
    pub(crate) fn new(progress: Arc<Progress>, vertex: &Vertex) -> Self {
        let mut inputs: Vec<_> = vertex.inputs.iter().map(|input| input.vertex).collect();
        inputs.dedup();
        let vertex = control::Vertex {
            digest: vertex.digest.to_string(),
            inputs: inputs.iter().map(Digest::to_string).collect(),
            name: vertex.name(),
            progress_group: vertex.metadata.progress_group.clone(),
            ..control::Vertex::default()
        };
        Self {
            progress,
            vertex: Mutex::new(vertex),
        }
    }

    /// Shows the step before it begins.
    pub(crate) fn announce(&self) {
        self.progress.vertex(self.vertex.lock().clone());
    }

    /// Shows that the step works. A step can work several times, with pauses.
    pub(crate) fn start(&self) {
        let mut vertex = self.vertex.lock();
        vertex.started = Some(self.progress.now());
        vertex.completed = None;
        self.progress.vertex(vertex.clone());
    }

    pub(crate) fn end(&self) {
        self.complete(false, String::new());
    }

    /// Shows that the cache has the result.
    pub(crate) fn end_cached(&self) {
        self.complete(true, String::new());
    }

    pub(crate) fn fail(&self, error: &BuildError) {
        let text = if error.is_cancelled {
            CANCELLED.to_owned()
        } else {
            error.to_string()
        };
        self.complete(false, text);
    }

    fn complete(&self, is_cached: bool, error: String) {
        let mut vertex = self.vertex.lock();
        let now = self.progress.now();
        if vertex.started.is_none() || vertex.completed.is_some() {
            vertex.started = Some(now);
        }
        vertex.completed = Some(now);
        vertex.cached = is_cached;
        vertex.error = error;
        self.progress.vertex(vertex.clone());
    }

    /// Shows a text that is no output of the step.
    pub(crate) fn warn(&self, text: &str) {
        let vertex = self.vertex.lock().digest.clone();
        self.progress.log(&vertex, 2, format!("{text}\n"));
    }

    /// Shows that the build was cancelled, if the step works.
    pub(crate) fn cancel(&self) {
        let is_working = {
            let vertex = self.vertex.lock();
            vertex.started.is_some() && vertex.completed.is_none()
        };
        if is_working {
            self.fail(&BuildError::cancelled());
        }
    }

    /// Returns whether the client has seen an end of the step.
    pub(crate) fn has_ended(&self) -> bool {
        self.vertex.lock().completed.is_some()
    }

    /// Shows messages of a step that may have been started by another build, where its digest is `origin`.
    pub(crate) fn forward(&self, origin: &str, mut message: control::StatusResponse) {
        let own = self.vertex.lock().digest.clone();
        let rename = |digest: &mut String| {
            if digest == origin {
                digest.clone_from(&own);
            }
        };
        message
            .logs
            .iter_mut()
            .for_each(|log| rename(&mut log.vertex));
        let statuses = message.statuses.iter_mut();
        statuses.for_each(|status| rename(&mut status.vertex));
        let warnings = message.warnings.iter_mut();
        warnings.for_each(|warning| rename(&mut warning.vertex));
        self.progress.send(message);
    }
}
