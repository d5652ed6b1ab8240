//! Exports of plain files: into a folder of the client (`local`), or as an archive (`tar`).

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_buildkit::pb;
use shoal_image::Digest;
use shoal_image::layer::pack::{Packer, XattrFilter};
use shoal_image::tar::bridge;
use tokio_util::io::StreamReader;

use super::epoch::limit_times;
use super::steps::Steps;
use super::{BuildResult, ExportRequest, epoch, flag, statements};
use crate::operation::file::FileOperation;
use crate::operation::{Operation, StepContext};
use crate::session::Session;
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Sends the files of the result to the client.
pub(super) async fn export(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    result: &BuildResult,
) -> Result<BTreeMap<String, String>, BuildError> {
    let splits = flag(request, "platform-split", result.targets.len() > 1)?;
    let steps = Steps::begin(&job.progress, request.number, "exporting to client");
    let part = steps.part(match request.kind.as_str() {
        "tar" => "sending tarball",
        _ => "copying files",
    });
    let sent = async {
        let is_joined = result.targets.len() > 1 && !splits;
        if is_joined {
            statements::check_apart(services, result).await?;
        }
        let mut result = result.clone();
        for target in &mut result.targets {
            let suffix = match is_joined {
                true => format!(".{}", target.id.replace('/', "_")),
                false => String::new(),
            };
            target.tree = statements::add(services, job, request, target, &suffix).await?;
        }
        let tree = match (&result.targets[..], splits) {
            ([target], false) => target.tree.clone(),
            _ => by_platform(services, job, &result, splits).await?,
        };
        let tree = match result.targets.first().and_then(epoch) {
            Some(epoch) => with_limited_times(services, tree, epoch).await?,
            None => tree,
        };
        let session = client(services, job).await?;
        let metadata = BTreeMap::new();
        if request.kind == "local" {
            return session
                .send_folder(services, request.number, &metadata, &tree)
                .await;
        }
        let images = services.images.clone();
        let view = blocking(move || tree.open(&images)).await?;
        let archive = bridge::stream(move |output| {
            let mut packer = Packer::new(output, XattrFilter::All, None);
            packer.contents(view.directory(), b"")?;
            packer.finish()
        });
        session
            .send_stream(
                request.number,
                &metadata,
                Box::pin(StreamReader::new(archive)),
            )
            .await
    }
    .await;
    part.end();
    steps.end(&sent);
    sent.map(|()| BTreeMap::new())
}

/// Returns the same files without times after `epoch`, in seconds.
async fn with_limited_times(
    services: &Arc<Services>,
    tree: Tree,
    epoch: i64,
) -> Result<Tree, BuildError> {
    let services = Arc::clone(services);
    blocking(move || {
        let tree = tree.into_layers(&services.images)?;
        limit_times(&services.images, &services.digests, &tree, epoch)
    })
    .await
}

/// Returns the session of the client that gets the output.
pub(super) async fn client(services: &Services, job: &Job) -> Result<Arc<Session>, BuildError> {
    match job.sessions.first() {
        Some(session) => services.sessions.get(session).await,
        None => Err(BuildError::invalid(
            "the output cannot be sent: the build has no session",
        )),
    }
}

/// Joins the files of all platforms. With `splits`, those of each platform are in a folder of their own, such as
/// `linux_amd64`.
async fn by_platform(
    services: &Arc<Services>,
    job: &Arc<Job>,
    result: &BuildResult,
    splits: bool,
) -> Result<Tree, BuildError> {
    let last = result.targets.len().saturating_sub(1);
    let number = |value: usize| i64::try_from(value).unwrap_or(i64::MAX);
    let actions = result.targets.iter().enumerate().map(|(index, target)| {
        let folder = if splits {
            target.id.replace('/', "_")
        } else {
            String::new()
        };
        let copy = pb::FileActionCopy {
            src: "/".to_owned(),
            dest: format!("/{folder}"),
            mode: -1,
            dir_copy_contents: true,
            create_dest_path: true,
            timestamp: -1,
            ..pb::FileActionCopy::default()
        };
        pb::FileAction {
            // Each action continues with the result of the one before.
            input: index
                .checked_sub(1)
                .map_or(-1, |before| number(result.targets.len() + before)),
            secondary_input: number(index),
            output: if index == last { 0 } else { -1 },
            action: Some(pb::file_action::Action::Copy(copy)),
        }
    });
    let actions = actions.collect();
    let operation = FileOperation::new(pb::FileOp { actions }, result.targets.len())?;
    let context = StepContext {
        services: Arc::clone(services),
        job: Arc::clone(job),
        vertex: Digest::of(b"files by platform"),
        cancel: job.cancel.clone(),
        resources: None,
    };
    let trees = result.targets.iter().map(|target| target.tree.clone());
    let made = operation.run(&context, trees.collect()).await?;
    Ok(made.into_iter().next().unwrap_or_else(Tree::empty))
}
