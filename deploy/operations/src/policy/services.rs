//! The policy for services and stacks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::registry::Credentials;
use shoal_manager_core::store::Store;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::image::DigestSource;
use shoal_proto::rollout::Steering;
use shoal_proto::spec::{ImagePolicy, ServiceSpec};

use super::rules::{Keys, Verdict};
use super::source::Source;
use super::{check_signatures, check_software};
use crate::access::{Caller, check_change};
use crate::context::Context;
use crate::error::ApiError;
use crate::swarm::access::Cluster;
use crate::tags::{self, Found};

/// Sends a request to the leader, if the policy allows the images that the request gives to services.
pub(crate) async fn control(
    context: &Context,
    cluster: &Cluster,
    caller: &Caller,
    mut request: ControlRequest,
) -> Result<ControlResponse, ApiError> {
    let Some(mut check) = Check::begin(context, cluster) else {
        return cluster.control(caller, request).await;
    };

    // A caller without the right must not make the manager load images.
    check_change(caller, &check.store, &mut request)?;
    Box::pin(check.request(caller, &mut request)).await?;
    for warning in &check.warnings {
        tracing::warn!("{warning}");
    }

    let mut response = cluster.control(caller, request).await?;
    if let ControlResponse::Service(_, warnings) | ControlResponse::Stack { warnings, .. } =
        &mut response
    {
        warnings.extend(check.warnings);
    }
    Ok(response)
}

/// Treats the services of a stack's plan as a deployment would. Returns the warnings.
pub(crate) async fn rehearse(
    context: &Context,
    cluster: &Cluster,
    specs: Vec<&mut ServiceSpec>,
) -> Result<Vec<String>, Failure> {
    let Some(mut check) = Check::begin(context, cluster) else {
        return Ok(Vec::new());
    };
    for spec in specs {
        Box::pin(check.new_spec(spec)).await?;
    }
    Ok(check.warnings)
}

/// The check of one request.
struct Check<'a> {
    context: &'a Context,
    cluster: &'a Cluster,
    store: Store,
    policy: ImagePolicy,
    /// Images that have passed. The services of a stack often share one.
    passed: BTreeSet<String>,
    warnings: Vec<String>,
}

impl<'a> Check<'a> {
    /// Returns `None` if the cluster has no policy.
    fn begin(context: &'a Context, cluster: &'a Cluster) -> Option<Self> {
        // A client can delay its body, so the store from the beginning of the request may be old.
        let store = cluster.manager().local();
        let policy = store.cluster()?.spec.image_policy.clone();
        policy.is_active().then(|| Self {
            context,
            cluster,
            store,
            policy,
            passed: BTreeSet::new(),
            warnings: Vec::new(),
        })
    }

    async fn request(
        &mut self,
        caller: &Caller,
        request: &mut ControlRequest,
    ) -> Result<(), Failure> {
        match request {
            ControlRequest::CreateService(spec) | ControlRequest::UpdateService { spec, .. } => {
                self.new_spec(spec).await?;
            }
            ControlRequest::DeployStack(stack) => {
                for service in &mut stack.services {
                    self.new_spec(&mut service.spec).await?;
                }
            }
            // A rollback ends an outage, so no advisory may block it, and an admin could change the policy anyway. But
            // a deployer must not bring back an image whose key or registry has lost the trust.
            _ if caller.limits().is_some() => {
                self.policy.max_severity = None;
                for spec in restored_specs(&self.store, request) {
                    if self.policy.has_rules() && !is_deployed(&self.store, &spec) {
                        self.image_of(&spec).await?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn new_spec(&mut self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        let needs_digest = !has_digest(spec) && !is_deployed(&self.store, spec);
        if needs_digest && let Err(failure) = pin(self.context, spec).await {
            let mut verdict = Verdict::default();
            verdict.add(Err(format!("cannot find its digest: {failure}")));
            return self.enforce(verdict, spec);
        }

        if is_deployed(&self.store, spec) {
            return Ok(());
        }
        self.image_of(spec).await
    }

    async fn image_of(&mut self, spec: &ServiceSpec) -> Result<(), Failure> {
        let image = &spec.task.container.image;
        if !self.passed.insert(image.clone()) {
            return Ok(());
        }

        let mut verdict = Verdict::default();
        if !has_digest(spec) {
            verdict.add(Err("it has no digest".to_owned()));
            return self.enforce(verdict, spec);
        }

        let (context, policy) = (self.context, &self.policy);
        let source = Source::of(context, self.cluster, image, login_of(spec)).await?;
        if !policy.registries.is_empty() {
            verdict.add(source.check_origin(policy).await);
        }
        if !policy.keys.is_empty() && verdict.is_open(policy) {
            let keys = Keys::of(policy)?;
            verdict.add(check_signatures(context, &keys, image, login_of(spec)).await);
        }
        if policy.max_severity.is_some() && verdict.is_open(policy) {
            check_software(context, policy, source.software().await, &mut verdict).await;
        }
        self.enforce(verdict, spec)
    }

    fn enforce(&mut self, verdict: Verdict, spec: &ServiceSpec) -> Result<(), Failure> {
        let warnings = verdict.enforce(&self.policy, &spec.task.container.image)?;
        self.warnings.extend(warnings);
        Ok(())
    }
}

fn has_digest(spec: &ServiceSpec) -> bool {
    spec.task.container.image.contains('@')
}

fn login_of(spec: &ServiceSpec) -> Credentials {
    Credentials::from_header(spec.task.container.registry_auth.header())
}

/// Returns whether the service has this image already. A tag may have moved, so it counts only while the tasks stay.
/// The leader refuses to rename a service, so the name identifies it.
fn is_deployed(store: &Store, spec: &ServiceSpec) -> bool {
    let present = store.service_by_name(&spec.name);
    present
        .filter(|one| !one.pending_delete)
        .is_some_and(|present| {
            let task = &present.spec.task;
            *task == spec.task
                || (has_digest(spec) && task.container.image == spec.task.container.image)
        })
}

/// Gives a spec the present digest of its tag, so that nodes run the image that was checked.
async fn pin(context: &Context, spec: &mut ServiceSpec) -> Result<(), Failure> {
    let image = &spec.task.container.image;
    let found = match tags::look_up(context, image, login_of(spec), false).await? {
        // A single node packs its own image only on demand.
        Found::WithoutDigest => tags::look_up(context, image, login_of(spec), true).await?,
        found => found,
    };

    let chosen_platforms = spec.task.placement.platforms.clone();
    tags::pin(spec, &found.image());
    if !chosen_platforms.is_empty() {
        Arc::make_mut(&mut spec.task).placement.platforms = chosen_platforms;
    }
    spec.digest_source = match found {
        Found::Registry(_) => DigestSource::Fixed,
        Found::Cluster(_, found) => found.source,
        Found::WithoutDigest => DigestSource::Unknown,
    };
    Ok(())
}

/// Returns the specs to which a deployer's rollback returns. [`check_change`] has named the revision.
fn restored_specs(store: &Store, request: &ControlRequest) -> Vec<ServiceSpec> {
    match request {
        ControlRequest::RollbackService { id, .. } => {
            let previous = store
                .service(*id)
                .and_then(|one| one.previous_spec.as_deref());
            Vec::from_iter(previous.cloned())
        }
        ControlRequest::SteerService {
            id,
            steering: Steering::RollBackTo(number),
        } => store
            .service(*id)
            .into_iter()
            .flat_map(|service| service.history.iter())
            .filter(|former| former.revision.number == *number)
            .map(|former| ServiceSpec::clone(&former.spec))
            .collect(),
        ControlRequest::RollbackStack { name, to } => store
            .stack_by_name(name)
            .into_iter()
            .flat_map(|stack| stack.revisions())
            .filter(|revision| Some(revision.number) == *to)
            .flat_map(|revision| revision.spec.service_specs())
            .cloned()
            .collect(),
        _ => Vec::new(),
    }
}
