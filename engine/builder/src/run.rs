//! The way of one build: a result from a frontend, from a graph, or from the client itself, and then its
//! exports.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use shoal_buildkit::exporter::FindExportersRequest;
use shoal_buildkit::gateway;
use shoal_buildkit::gateway::result::Result as Outcome;
use shoal_proto::error::Failure;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::attest::attest;
use crate::export::{self, ExportRequest, export};
use crate::gateway::{Bridge, references};
use crate::job::{Build, BuildRequest, Entry, Finished, Job};
use crate::progress::Progress;
use crate::remote_cache::options;
use crate::remote_cache::{self, ImportedCaches};
use crate::solver::policy::Policies;
use crate::{BuildError, Services};

/// A build that runs until it ends by itself, or until this value is dropped.
#[derive(Debug)]
pub struct RunningBuild {
    pub job: Arc<Job>,
    task: JoinHandle<Result<Finished, BuildError>>,
    _cancel: DropGuard,
}

impl RunningBuild {
    /// Waits for the end. Returns what the exporters answer, such as `containerimage.digest`.
    ///
    /// # Errors
    /// Fails if a step or an export fails, or the build is cancelled.
    pub async fn finish(self) -> Result<BTreeMap<String, String>, BuildError> {
        match self.task.await {
            Ok(result) => result.map(|finished| finished.response),
            Err(error) => Err(Failure::internal(&error).into()),
        }
    }
}

/// Starts a build.
///
/// # Errors
/// Fails if the request has no id, an option is invalid, or a build with this id is running.
pub fn start(
    services: &Arc<Services>,
    mut request: BuildRequest,
) -> Result<RunningBuild, BuildError> {
    if request.id.is_empty() {
        return Err(BuildError::invalid("the build has no reference"));
    }
    if let Some(epoch) = request.options.get("build-arg:SOURCE_DATE_EPOCH") {
        for output in &mut request.exports {
            let own = output.attributes.entry(export::EPOCH.to_owned());
            own.or_insert_with(|| epoch.clone());
        }
    }
    request.exports.iter().try_for_each(export::check)?;
    let caches = options::exports(&request.cache, &request.options)?;
    let sources = options::sources(&request.cache)?;
    let clock = &services.options.clock;
    let folder = services.history.folder();
    let job = Arc::new(Job {
        id: request.id.clone(),
        sessions: request.sessions.clone(),
        progress: Arc::new(Progress::in_folder(Arc::clone(clock), folder)),
        cancel: CancellationToken::new(),
        entitlements: request.entitlements.clone(),
        policies: Policies::new(&request.policies)?,
        caches: Arc::new(ImportedCaches::new(sources, !caches.is_empty())),
        versions: Arc::default(),
        network: request.network.clone(),
    });
    let build = Arc::new(Build {
        bridge: Bridge::new(services, &job, request.inputs.clone()),
        job: Arc::clone(&job),
        started: clock.now(),
        request,
    });
    let entry = services.history.running.add(Arc::clone(&build))?;
    let cancel = job.cancel.clone().drop_guard();
    let task = tokio::spawn(run(Arc::clone(services), build, entry));
    Ok(RunningBuild {
        job,
        task,
        _cancel: cancel,
    })
}

async fn run(
    services: Arc<Services>,
    build: Arc<Build>,
    entry: Entry,
) -> Result<Finished, BuildError> {
    let is_recorded = !build.request.is_internal;
    if is_recorded {
        services.history.begin(&build);
    }
    let job = &build.job;
    let result = tokio::select! {
        biased;
        () = job.cancel.cancelled() => Err(BuildError::cancelled()),
        result = perform(&services, &build) => result,
    };
    build.bridge.close().await;
    job.progress.finish();
    if !is_recorded {
        return result;
    }

    // Clients ask for the record as soon as they have the result.
    let record = move || {
        services.history.end(&services, &build, &result);
        drop(entry);
        result
    };
    match tokio::task::spawn_blocking(record).await {
        Ok(result) => result,
        Err(error) => Err(Failure::internal(&error).into()),
    }
}

async fn perform(services: &Arc<Services>, build: &Build) -> Result<Finished, BuildError> {
    let request = &build.request;
    let caches = options::exports(&request.cache, &request.options)?;
    let bridge = &build.bridge;
    let answer = if request.frontend.is_empty() && request.definition.is_none() {
        bridge.returned().await?
    } else {
        let solve = gateway::SolveRequest {
            definition: request.definition.clone(),
            frontend: request.frontend.clone(),
            frontend_opt: request.options.clone(),
            frontend_inputs: request.inputs.clone(),
            ..Default::default()
        };
        bridge.solve(solve).await?
    };
    let is_multi_platform = matches!(&answer.result, Some(Outcome::Refs(_)));

    let late = late_exports(services, request, &answer).await?;
    let (mut result, definitions) = bridge.build_result(answer).await?;
    attest(services, build, &mut result, &definitions).await?;
    let exports = request.exports.iter().chain(&late);
    let result = remote_cache::inline(services, &build.job, &caches, result);
    let exports = exports.map(|request| export(services, &build.job, request, &result));
    let responses = try_join_all(exports).await?;
    let mut response: BTreeMap<_, _> = responses.into_iter().flatten().collect();
    let trees: Vec<_> = result
        .targets
        .iter()
        .map(|target| target.tree.clone())
        .collect();
    for cache in &caches {
        response.extend(remote_cache::export(services, &build.job, cache, &trees).await?);
    }
    for (name, value) in &result.metadata {
        if name.starts_with("frontend.") {
            let text = String::from_utf8_lossy(value).into_owned();
            response.insert(name.clone(), text);
        }
    }
    Ok(Finished {
        response,
        metadata: result.metadata,
        definitions,
        is_multi_platform,
    })
}

/// Returns the exports that the client chooses for a result.
async fn late_exports(
    services: &Services,
    request: &BuildRequest,
    result: &gateway::Result,
) -> Result<Vec<ExportRequest>, BuildError> {
    let Some(session) = request
        .sessions
        .first()
        .filter(|_| request.has_late_exports)
    else {
        return Ok(Vec::new());
    };
    let question = FindExportersRequest {
        metadata: result.metadata.clone(),
        refs: references(result).into_values().collect(),
    };
    let outputs = services
        .sessions
        .get(session)
        .await?
        .outputs(question)
        .await?;
    let numbered = outputs.into_iter().zip(request.exports.len()..);
    let exports = numbered.map(|(output, number)| ExportRequest {
        number,
        kind: output.r#type,
        attributes: output.attrs,
    });
    Ok(exports.collect())
}
