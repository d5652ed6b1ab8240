//! [`NestedOperation`]: a build graph that an earlier step has written.

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::pb;
use shoal_engine_sys::fs::Directory;
use shoal_image::Digest;

use super::merge::position;
use super::{Operation, StepContext};
use crate::tree::{blocking, read_file};
use crate::{BuildError, Job, Tree};

/// Number that stands for the solver itself instead of a frontend from an input.
const SOLVER: i64 = -1;

/// Name of the input with the graph, and of the file in it unless [`FILE_ATTRIBUTE`] names another one.
const DEFINITION: &str = "buildkit.llb.definition";
const FILE_ATTRIBUTE: &str = "llbbuild.filename";

/// Maximum size of a graph in bytes.
const LARGEST: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct NestedOperation {
    operation: pb::BuildOp,
    /// Number of the input with the graph.
    input: usize,
    /// Reference of the build that runs the step.
    build: String,
}

impl NestedOperation {
    /// Reads and checks a step with `inputs` inputs.
    ///
    /// # Errors
    /// Fails if the step has no graph, or wants another builder than this one.
    pub(crate) fn new(
        operation: pb::BuildOp,
        inputs: usize,
        job: &Job,
    ) -> Result<Self, BuildError> {
        if operation.builder != SOLVER {
            let text =
                "a nested build by a frontend of its own is not supported: use a build graph";
            return Err(BuildError::unsupported(text));
        }
        let input = operation.inputs.get(DEFINITION).map(|input| input.input);
        let input = position(input.unwrap_or(-1), inputs)?;
        let missing =
            || BuildError::invalid(format!("a nested build lacks the input {DEFINITION}"));
        Ok(Self {
            input: input.ok_or_else(missing)?,
            operation,
            build: job.id.clone(),
        })
    }

    fn file(&self) -> PathBuf {
        let named = self.operation.attrs.get(FILE_ATTRIBUTE);
        PathBuf::from(named.map_or(DEFINITION, String::as_str))
    }
}

impl Operation for NestedOperation {
    /// The graph can have sources that change, such as the tag of an image. Each build therefore reads it again,
    /// and the cache has the results of its steps.
    fn key(&self) -> Vec<u8> {
        let operation = self.operation.encode_to_vec();
        [b"nested ", self.build.as_bytes(), b" ", &operation].concat()
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        let file = self.file();
        let tree = inputs.into_iter().nth(self.input);
        Box::pin(async move {
            let services = &context.services;
            let images = services.images.clone();
            let definition = blocking(move || {
                let view = tree.unwrap_or_else(Tree::empty).open(&images)?;
                read(view.directory(), &file)
            });
            let definition = definition.await?;
            let mut steps = definition.def.iter();
            if steps.any(|step| Digest::of(step) == context.vertex) {
                return Err(BuildError::invalid("a nested build contains itself"));
            }
            let solution = services.solver.load(services, &context.job, definition)?;
            Ok(vec![solution.tree(services, &context.job).await?])
        })
    }
}

fn read(root: &Directory, path: &Path) -> Result<pb::Definition, BuildError> {
    let invalid = |error: &dyn std::fmt::Display| {
        let path = path.display();
        BuildError::invalid(format!(
            "cannot read the graph {path} of a nested build: {error}"
        ))
    };
    let bytes = read_file(root, path, LARGEST).map_err(|error| invalid(&error))?;
    pb::Definition::decode(&*bytes).map_err(|error| invalid(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::solver::tests::world::{World, chain, new_file};

    /// A step that writes a file into an empty root directory.
    fn file(path: &str, data: Vec<u8>) -> pb::op::Op {
        new_file(-1, path, data)
    }

    fn nested(builder: i64, file: &str) -> pb::op::Op {
        pb::op::Op::Build(pb::BuildOp {
            builder,
            inputs: [(DEFINITION.to_owned(), pb::BuildInput { input: 0 })].into(),
            attrs: [(FILE_ATTRIBUTE.to_owned(), file.to_owned())].into(),
            ..pb::BuildOp::default()
        })
    }

    async fn build(definition: pb::Definition) -> Result<Vec<String>, BuildError> {
        let world = World::new();
        let context = world.context();
        let services = &context.services;
        let solution = services.solver.load(services, &context.job, definition)?;
        let tree = solution.tree(services, &context.job).await?;
        let view = tree.open(&services.images)?;
        let entries = view.directory().entries()?.into_iter();
        let names = entries.map(|entry| entry.name.to_string_lossy().into_owned());
        Ok(names.collect())
    }

    #[tokio::test]
    async fn the_result_is_that_of_the_graph_in_the_file() {
        let inner = chain(vec![file("/made", Vec::new())]).encode_to_vec();
        let outer = |name| chain(vec![file("/graph", inner.clone()), nested(SOLVER, name)]);
        assert_eq!(build(outer("/graph")).await.unwrap(), ["made"]);
        let missing = build(outer("other")).await.unwrap_err().to_string();
        assert!(missing.contains("cannot read the graph other"), "{missing}");
    }

    #[tokio::test]
    async fn other_builders_and_damaged_graphs_are_refused() {
        let damaged = file("/graph", b"no graph".to_vec());
        let error = build(chain(vec![damaged.clone(), nested(SOLVER, "graph")])).await;
        assert!(error.is_err());
        let error = build(chain(vec![damaged, nested(0, "graph")])).await;
        assert!(error.unwrap_err().to_string().contains("not supported"));
    }
}
