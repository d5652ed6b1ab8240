//! [`Graph`], in which the steps of a build are collected, and its form for the solver (LLB).

use std::collections::{BTreeMap, HashMap};

use prost::Message;
use sha2::{Digest as _, Sha256};
use shoal_buildkit::pb;

pub(crate) mod file;
pub(crate) mod source;

/// Time of a file action without a fixed time.
pub(crate) const NO_TIME: i64 = -1;
/// Input or output of an action that has none.
pub(crate) const NONE: i64 = -1;

/// Number of a step in its graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct StepId(usize);

/// Files that a step makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Output {
    pub(crate) step: StepId,
    pub(crate) index: i64,
}

/// Files of a stage; `None` for an empty root directory.
pub(crate) type Files = Option<Output>;

/// One step, and what clients see of it.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) inputs: Vec<Output>,
    pub(crate) operation: pb::op::Op,
    pub(crate) platform: Option<pb::Platform>,
    /// Title that clients show.
    pub(crate) name: String,
    /// The instruction, as the Dockerfile has it; empty for internal steps.
    pub(crate) command: String,
    pub(crate) ignores_cache: bool,
    /// Features of the solver that the step needs.
    pub(crate) capabilities: Vec<&'static str>,
    pub(crate) group: Option<pb::ProgressGroup>,
    pub(crate) resources: Option<pb::LinuxResources>,
    /// Lines of the Dockerfile.
    pub(crate) ranges: Vec<pb::Range>,
}

impl Step {
    pub(crate) fn new(operation: pb::op::Op, name: impl Into<String>) -> Self {
        Self {
            inputs: Vec::new(),
            operation,
            platform: None,
            name: name.into(),
            command: String::new(),
            ignores_cache: false,
            capabilities: Vec::new(),
            group: None,
            resources: None,
            ranges: Vec::new(),
        }
    }

    /// Returns the number of an input. Adds the input if the step does not have it yet.
    pub(crate) fn input(&mut self, files: Files) -> i64 {
        let Some(output) = files else {
            return NONE;
        };
        let known = self.inputs.iter().position(|input| *input == output);
        let position = known.unwrap_or_else(|| {
            self.inputs.push(output);
            self.inputs.len() - 1
        });
        i64::try_from(position).unwrap_or(i64::MAX)
    }

    /// Returns a graph with only this step, which has no inputs.
    pub(crate) fn definition(self) -> pb::Definition {
        let mut graph = Graph::default();
        let output = graph.add(self);
        let mut writer = Writer::new(&graph);
        // Only imported graphs can be damaged.
        let _ = writer.result(output);
        writer.definition
    }

    fn metadata(&self) -> pb::OpMetadata {
        let mut description = BTreeMap::new();
        if !self.name.is_empty() {
            description.insert("llb.customname".to_owned(), self.name.clone());
        }
        if !self.command.is_empty() {
            description.insert(
                "com.docker.dockerfile.v1.command".to_owned(),
                self.command.clone(),
            );
        }
        pb::OpMetadata {
            ignore_cache: self.ignores_cache,
            description,
            export_cache: None,
            caps: capabilities(&self.capabilities),
            progress_group: self.group.clone(),
            linux_resources: self.resources.clone(),
        }
    }
}

fn capabilities(names: &[&str]) -> BTreeMap<String, bool> {
    let names = names.iter();
    names.map(|name| ((*name).to_owned(), true)).collect()
}

#[derive(Debug, Clone)]
enum Node {
    Step(Box<Step>),
    /// The result of another build.
    Imported(Box<pb::Definition>),
}

/// The steps of one build. Steps that no output needs do not reach the solver.
#[derive(Debug, Clone, Default)]
pub(crate) struct Graph {
    nodes: Vec<Node>,
}

impl Graph {
    /// Adds a step and returns its first output.
    pub(crate) fn add(&mut self, step: Step) -> Output {
        self.push(Node::Step(Box::new(step)))
    }

    /// Adds the graph of another build, and returns its result.
    pub(crate) fn import(&mut self, definition: pb::Definition) -> Files {
        (!definition.def.is_empty()).then(|| self.push(Node::Imported(Box::new(definition))))
    }

    fn push(&mut self, node: Node) -> Output {
        self.nodes.push(node);
        Output {
            step: StepId(self.nodes.len() - 1),
            index: 0,
        }
    }

    /// Sets an attribute of a source. Steps that use the source can already exist.
    pub(crate) fn set_attribute(&mut self, source: StepId, name: &str, value: String) {
        if let Some(Node::Step(step)) = self.nodes.get_mut(source.0)
            && let pb::op::Op::Source(operation) = &mut step.operation
        {
            operation.attrs.insert(name.to_owned(), value);
        }
    }

    /// Returns the name of the client's folder that a step transfers; `None` for other steps.
    pub(crate) fn folder_of(&self, source: StepId) -> Option<&str> {
        if let Some(Node::Step(step)) = self.nodes.get(source.0)
            && let pb::op::Op::Source(operation) = &step.operation
        {
            return operation.identifier.strip_prefix("local://");
        }
        None
    }

    pub(crate) fn add_capability(&mut self, step: StepId, name: &'static str) {
        if let Some(Node::Step(step)) = self.nodes.get_mut(step.0) {
            step.capabilities.push(name);
        }
    }

    /// Returns the steps that `target` needs, as the solver reads them. `source` is the file that the lines
    /// of the steps refer to.
    ///
    /// # Errors
    /// Fails if an imported graph is damaged.
    pub(crate) fn definition(
        &self,
        target: Files,
        source: &pb::SourceInfo,
    ) -> Result<pb::Definition, prost::DecodeError> {
        let Some(target) = target else {
            return Ok(pb::Definition::default());
        };
        let mut writer = Writer::new(self);
        writer.definition.source = Some(pb::Source {
            locations: BTreeMap::new(),
            infos: vec![source.clone()],
        });
        writer.result(target)?;
        Ok(writer.definition)
    }
}

/// Writes steps after the steps that they need. Digests name the steps, so equal steps are written once.
struct Writer<'a> {
    graph: &'a Graph,
    written: HashMap<StepId, pb::Input>,
    /// The steps whose titles clients see, by digest.
    titles: HashMap<String, StepId>,
    definition: pb::Definition,
}

impl<'a> Writer<'a> {
    fn new(graph: &'a Graph) -> Self {
        Self {
            graph,
            written: HashMap::new(),
            titles: HashMap::new(),
            definition: pb::Definition::default(),
        }
    }

    /// Writes the steps up to `target`, and the last one, which names the result.
    fn result(&mut self, target: Output) -> Result<(), prost::DecodeError> {
        let result = pb::Op {
            inputs: vec![self.input(target)?],
            ..pb::Op::default()
        };
        let metadata = pb::OpMetadata {
            caps: capabilities(&["constraints", "meta.description", "platform"]),
            ..pb::OpMetadata::default()
        };
        self.write(result.encode_to_vec(), metadata);
        Ok(())
    }

    fn input(&mut self, output: Output) -> Result<pb::Input, prost::DecodeError> {
        let input = match self.written.get(&output.step) {
            Some(input) => input.clone(),
            None => {
                let input = match &self.graph.nodes[output.step.0] {
                    Node::Step(step) => self.step(output.step, step)?,
                    Node::Imported(definition) => self.import(definition)?,
                };
                self.written.insert(output.step, input.clone());
                input
            }
        };
        Ok(pb::Input {
            index: input.index + output.index,
            ..input
        })
    }

    fn step(&mut self, id: StepId, step: &Step) -> Result<pb::Input, prost::DecodeError> {
        let mut inputs = Vec::with_capacity(step.inputs.len());
        for input in &step.inputs {
            inputs.push(self.input(*input)?);
        }
        let operation = pb::Op {
            inputs,
            platform: step.platform.clone(),
            constraints: Some(pb::WorkerConstraints::default()),
            op: Some(step.operation.clone()),
        };
        let digest = self.write(encode(operation), step.metadata());
        // Of equal steps, the first one in the file gives the title.
        let first = self.titles.entry(digest.clone()).or_insert(id);
        if id < *first {
            *first = id;
            let metadata = step.metadata();
            self.definition.metadata.insert(digest.clone(), metadata);
        }
        if !step.ranges.is_empty() {
            self.locate(&digest, 0, &step.ranges);
        }
        Ok(pb::Input { digest, index: 0 })
    }

    fn write(&mut self, operation: Vec<u8>, metadata: pb::OpMetadata) -> String {
        let digest = digest(&operation);
        if !self.definition.metadata.contains_key(&digest) {
            self.definition.def.push(operation.into());
            self.definition.metadata.insert(digest.clone(), metadata);
        }
        digest
    }

    fn locate(&mut self, digest: &str, file: i32, ranges: &[pb::Range]) {
        let source = self.definition.source.get_or_insert_default();
        let locations = source.locations.entry(digest.to_owned()).or_default();
        locations.locations.push(pb::Location {
            source_index: file,
            ranges: ranges.to_vec(),
        });
    }

    /// Adds the steps of another graph. Its last step only names the result.
    fn import(&mut self, other: &pb::Definition) -> Result<pb::Input, prost::DecodeError> {
        let Some((last, steps)) = other.def.split_last() else {
            return Ok(pb::Input::default());
        };
        for operation in steps {
            let digest = digest(operation);
            let metadata = other.metadata.get(&digest).cloned().unwrap_or_default();
            self.write(operation.to_vec(), metadata);
        }
        if let Some(theirs) = &other.source {
            let ours = self.definition.source.get_or_insert_default();
            let offset = i32::try_from(ours.infos.len()).unwrap_or(i32::MAX);
            ours.infos.extend(theirs.infos.iter().cloned());
            for (digest, locations) in &theirs.locations {
                for location in &locations.locations {
                    self.locate(digest, offset + location.source_index, &location.ranges);
                }
            }
        }
        let last = pb::Op::decode(last.clone())?;
        Ok(last.inputs.into_iter().next().unwrap_or_default())
    }
}

/// Encodes a step with its kind behind all other fields, as Go does. Debuggers encode a failed step again, and look
/// for its digest in the definition.
fn encode(mut operation: pb::Op) -> Vec<u8> {
    let kind = pb::Op {
        op: operation.op.take(),
        ..pb::Op::default()
    };
    let mut bytes = operation.encode_to_vec();
    bytes.extend(kind.encode_to_vec());
    bytes
}

/// Returns the name of a step in a definition.
pub(crate) fn digest(operation: &[u8]) -> String {
    let hash = Sha256::digest(operation);
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_the_digest_that_dockerd_gives_it() {
        let attributes = [("image.resolvemode".to_owned(), "local".to_owned())];
        let step = pb::Op {
            platform: Some(pb::Platform {
                architecture: "amd64".to_owned(),
                os: "linux".to_owned(),
                ..pb::Platform::default()
            }),
            constraints: Some(pb::WorkerConstraints::default()),
            op: Some(pb::op::Op::Source(pb::SourceOp {
                identifier: "docker-image://docker.io/library/bugs-busybox:latest".to_owned(),
                attrs: attributes.into(),
            })),
            ..pb::Op::default()
        };
        assert_eq!(
            digest(&encode(step)),
            "sha256:15159e66a10562f69fcbd154408d81bc477225979d43d2be485bfff3c91b15e7"
        );
    }
}
