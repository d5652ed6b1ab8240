//! [`Steps`], what a client sees of an export.

use std::sync::Arc;

use prost_types::Timestamp;
use shoal_buildkit::control::{Vertex, VertexStatus, VertexWarning};
use shoal_image::Digest;

use crate::BuildError;
use crate::progress::Progress;

/// The progress of one export.
#[derive(Debug)]
pub(crate) struct Steps {
    progress: Arc<Progress>,
    vertex: Vertex,
}

/// A part of an export that has begun.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    steps: &'a Steps,
    name: String,
    started: Timestamp,
}

impl Steps {
    /// Shows the export number `number` of a build.
    pub(crate) fn begin(progress: &Arc<Progress>, number: usize, name: &str) -> Self {
        let vertex = Vertex {
            digest: Digest::of(format!("{name} {number}").as_bytes()).to_string(),
            name: name.to_owned(),
            started: Some(progress.now()),
            ..Vertex::default()
        };
        progress.vertex(vertex.clone());
        Self {
            progress: Arc::clone(progress),
            vertex,
        }
    }

    /// Shows a part of the export.
    pub(crate) fn part(&self, name: impl Into<String>) -> Part<'_> {
        let part = Part {
            steps: self,
            name: name.into(),
            started: self.progress.now(),
        };
        part.show(None);
        part
    }

    /// Shows a warning, which the client repeats after the build.
    pub(crate) fn warn(&self, text: &str) {
        self.progress.warn(VertexWarning {
            vertex: self.vertex.digest.clone(),
            level: 1,
            short: text.to_owned().into(),
            ..VertexWarning::default()
        });
    }

    /// Shows the end of the export.
    pub(crate) fn end<T>(mut self, result: &Result<T, BuildError>) {
        self.vertex.completed = Some(self.progress.now());
        if let Err(error) = result {
            self.vertex.error = error.to_string();
        }
        self.progress.vertex(self.vertex);
    }
}

impl Part<'_> {
    fn show(&self, completed: Option<Timestamp>) {
        self.steps.progress.status(VertexStatus {
            id: self.name.clone(),
            vertex: self.steps.vertex.digest.clone(),
            timestamp: Some(self.steps.progress.now()),
            started: Some(self.started),
            completed,
            ..VertexStatus::default()
        });
    }

    pub(crate) fn end(self) {
        self.show(Some(self.steps.progress.now()));
    }
}
