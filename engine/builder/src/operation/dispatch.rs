//! Selects the code for each kind of step.

use std::sync::Arc;

use shoal_buildkit::pb;

use super::Step;
use super::diff::DiffOperation;
use super::exec::ExecOperation;
use super::file::FileOperation;
use super::merge::MergeOperation;
use super::nested::NestedOperation;
use super::source::git::GitSource;
use super::source::http::HttpSource;
use super::source::image::ImageSource;
use super::source::layout::LayoutSource;
use super::source::local::LocalSource;
use crate::{BuildError, Job, Services};

/// Reads and checks a step. `inputs` are the steps that make its inputs.
///
/// # Errors
/// Fails if the step is damaged, or needs something that this builder does not offer.
pub(crate) fn step(
    op: &pb::Op,
    inputs: &[&pb::Op],
    services: &Arc<Services>,
    job: &Arc<Job>,
) -> Result<Step, BuildError> {
    match &op.op {
        Some(pb::op::Op::Source(source)) => {
            let source = job.policies.apply(source)?;
            self::source(&source, op.platform.as_ref())
        }
        Some(pb::op::Op::Exec(exec)) => {
            let step = ExecOperation::new(exec.clone(), op.platform.clone(), op.inputs.len())?;
            // A result in the cache also needs the rights with which it was made.
            step.check_rights(&job.entitlements, &*services.worker)?;
            Ok(Step::Operation(Arc::new(step)))
        }
        Some(pb::op::Op::File(file)) => {
            let operation = FileOperation::new(file.clone(), op.inputs.len())?;
            Ok(Step::Operation(Arc::new(operation)))
        }
        Some(pb::op::Op::Merge(merge)) => {
            let operation = MergeOperation::new(merge.clone(), inputs)?;
            Ok(Step::Operation(Arc::new(operation)))
        }
        Some(pb::op::Op::Diff(diff)) => {
            let operation = DiffOperation::new(*diff, op.inputs.len())?;
            Ok(Step::Operation(Arc::new(operation)))
        }
        Some(pb::op::Op::Build(build)) => {
            let operation = NestedOperation::new(build.clone(), op.inputs.len(), job)?;
            Ok(Step::Operation(Arc::new(operation)))
        }
        // BuildKit's solver runs no such step, either.
        Some(pb::op::Op::Passthrough(_)) => Err(BuildError::unsupported(
            "the build step \"passthrough\" is not supported",
        )),
        None => Err(BuildError::unsupported(
            "a build step of an unknown kind is not supported",
        )),
    }
}

fn source(source: &pb::SourceOp, platform: Option<&pb::Platform>) -> Result<Step, BuildError> {
    let Some((scheme, _)) = source.identifier.split_once("://") else {
        let text = format!("invalid source {:?}: it has no scheme", source.identifier);
        return Err(BuildError::invalid(text));
    };
    Ok(Step::Source(match scheme {
        "docker-image" => Arc::new(ImageSource::new(source, platform)?),
        "oci-layout" => Arc::new(LayoutSource::new(source, platform)?),
        "local" => Arc::new(LocalSource::new(source)?),
        "git" => Arc::new(GitSource::new(source)?),
        "http" | "https" => Arc::new(HttpSource::new(source)?),
        _ => {
            let text = format!(
                "sources of the kind {scheme:?}, as in {}, are not supported",
                source.identifier
            );
            return Err(BuildError::unsupported(text));
        }
    }))
}
