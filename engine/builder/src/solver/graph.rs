//! [`Graph`], a build graph that has been read and checked.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use prost::Message;
use shoal_buildkit::pb;
use shoal_image::Digest;

use crate::BuildError;
use crate::error::SourceLocation;
use crate::redact::without_credentials;

/// Maximum number of steps of a graph.
const MAX_STEPS: usize = 100_000;

/// An output of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Output {
    pub(crate) vertex: Digest,
    pub(crate) index: usize,
}

impl Output {
    /// Returns the error for a step that has not got so many outputs.
    pub(crate) fn missing(&self) -> BuildError {
        let text = format!("a build step has no output number {}", self.index);
        BuildError::invalid(text).at(self.vertex)
    }
}

/// A step as the client has described it.
#[derive(Debug)]
pub(crate) struct Vertex {
    /// Digest of the step's bytes.
    pub(crate) digest: Digest,
    pub(crate) op: pb::Op,
    pub(crate) inputs: Vec<Output>,
    pub(crate) metadata: pb::OpMetadata,
    /// Source files, and the lines of them that belong to each step.
    pub(crate) source: Option<Arc<pb::Source>>,
}

/// The steps that an output needs, each behind its inputs.
#[derive(Debug)]
pub(crate) struct Graph {
    pub(crate) steps: Vec<Vertex>,
    /// `None` for an empty root directory.
    pub(crate) output: Option<Output>,
}

impl Graph {
    /// Reads a definition. Steps that the output does not need are left out.
    ///
    /// # Errors
    /// Fails if a step cannot be read, or an input is missing.
    pub(crate) fn read(definition: &pb::Definition) -> Result<Self, BuildError> {
        if definition.def.len() > MAX_STEPS {
            let text = format!("the build graph has more than {MAX_STEPS} steps");
            return Err(BuildError::invalid(text));
        }
        let mut ops = HashMap::new();
        let mut last = None;
        for bytes in &definition.def {
            let op = pb::Op::decode(bytes.clone()).map_err(|error| {
                BuildError::invalid(format!("cannot read a step of the build graph: {error}"))
            })?;
            let digest = Digest::of(bytes);
            ops.insert(digest, op);
            last = Some(digest);
        }
        let Some(last) = last.and_then(|digest| ops.remove(&digest)) else {
            return Ok(Self {
                steps: Vec::new(),
                output: None,
            });
        };
        let Some(output) = last.inputs.first().filter(|_| last.op.is_none()) else {
            let text = "the last entry of the build graph must only name its output";
            return Err(BuildError::invalid(text));
        };
        let output = read_input(output)?;

        let source = definition.source.clone().map(Arc::new);
        let metadata = by_digest(&definition.metadata)?;
        let steps = sorted(&mut ops, output.vertex)?
            .into_iter()
            .map(|(digest, op)| {
                let inputs = op.inputs.iter().map(read_input);
                Ok(Vertex {
                    digest,
                    inputs: inputs.collect::<Result<_, BuildError>>()?,
                    op,
                    metadata: metadata.get(&digest).copied().cloned().unwrap_or_default(),
                    source: source.clone(),
                })
            });
        Ok(Self {
            steps: steps.collect::<Result<_, BuildError>>()?,
            output: Some(output),
        })
    }
}

fn read_input(input: &pb::Input) -> Result<Output, BuildError> {
    let vertex = input.digest.parse().map_err(|_| {
        let text = format!("invalid digest of a build step: {:?}", input.digest);
        BuildError::invalid(text)
    })?;
    let index = usize::try_from(input.index)
        .map_err(|_| BuildError::invalid(format!("invalid output number {}", input.index)))?;
    Ok(Output { vertex, index })
}

fn by_digest(
    metadata: &BTreeMap<String, pb::OpMetadata>,
) -> Result<HashMap<Digest, &pb::OpMetadata>, BuildError> {
    let entries = metadata.iter().map(|(digest, metadata)| {
        let digest = digest.parse().map_err(|_| {
            BuildError::invalid(format!("invalid digest in the metadata: {digest:?}"))
        })?;
        Ok((digest, metadata))
    });
    entries.collect()
}

/// Takes the steps that `output` needs out of `ops`, each behind its inputs. Works without recursion,
/// because a client can send a very long chain of steps.
fn sorted(
    ops: &mut HashMap<Digest, pb::Op>,
    output: Digest,
) -> Result<Vec<(Digest, pb::Op)>, BuildError> {
    enum Visit {
        Enter(Digest),
        Leave(Digest),
    }

    let mut steps = Vec::new();
    let mut entered = HashSet::new();
    let mut stack = vec![Visit::Enter(output)];
    while let Some(visit) = stack.pop() {
        match visit {
            Visit::Leave(digest) => {
                if let Some(op) = ops.remove(&digest) {
                    steps.push((digest, op));
                }
            }
            Visit::Enter(digest) if entered.insert(digest) => {
                let op = ops.get(&digest).ok_or_else(|| {
                    BuildError::invalid(format!("the build graph lacks the step {digest}"))
                })?;
                stack.push(Visit::Leave(digest));
                for input in &op.inputs {
                    stack.push(Visit::Enter(read_input(input)?.vertex));
                }
            }
            Visit::Enter(_) => {}
        }
    }
    Ok(steps)
}

impl Vertex {
    /// Returns the name that clients show, and write into logs.
    pub(crate) fn name(&self) -> String {
        match self.metadata.description.get("llb.customname") {
            Some(name) => without_credentials(name),
            None => without_credentials(&default_name(&self.op)),
        }
    }

    /// Returns the lines of the source files that describe the step.
    pub(crate) fn locations(&self) -> Vec<SourceLocation> {
        let Some(source) = &self.source else {
            return Vec::new();
        };
        let known = source.locations.get(&self.digest.to_string());
        let locations = known.iter().flat_map(|known| &known.locations);
        let located = locations.filter_map(|location| {
            let index = usize::try_from(location.source_index).ok()?;
            Some(SourceLocation {
                info: source.infos.get(index)?.clone(),
                ranges: location.ranges.clone(),
            })
        });
        located.collect()
    }
}

/// Returns the name of a step that its client has not named, as BuildKit does.
fn default_name(op: &pb::Op) -> String {
    match &op.op {
        Some(pb::op::Op::Source(source)) => source.identifier.clone(),
        Some(pb::op::Op::Exec(exec)) => {
            let arguments = exec.meta.as_ref().map(|meta| meta.args.join(" "));
            arguments.unwrap_or_default()
        }
        Some(pb::op::Op::File(file)) => {
            let actions: Vec<_> = file.actions.iter().map(action_name).collect();
            actions.join(", ")
        }
        Some(pb::op::Op::Build(_)) => "build".to_owned(),
        Some(pb::op::Op::Merge(_)) => "merge".to_owned(),
        Some(pb::op::Op::Diff(_)) => "diff".to_owned(),
        Some(pb::op::Op::Passthrough(_)) => "passthrough".to_owned(),
        None => "unknown".to_owned(),
    }
}

fn action_name(action: &pb::FileAction) -> String {
    use pb::file_action::Action;

    match &action.action {
        Some(Action::Copy(copy)) => format!("copy {} {}", copy.src, copy.dest),
        Some(Action::Mkfile(file)) => format!("mkfile {}", file.path),
        Some(Action::Mkdir(folder)) => format!("mkdir {}", folder.path),
        Some(Action::Rm(remove)) => format!("rm {}", remove.path),
        Some(Action::Symlink(link)) => format!("symlink {} {}", link.oldpath, link.newpath),
        None => "unknown".to_owned(),
    }
}
