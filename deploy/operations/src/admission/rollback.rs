//! Refuses a rollback whose image is gone. It would stop working tasks for successors that cannot start.

use std::time::Duration;

use futures::future::join_all;
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::store::sent;
use shoal_manager::ManagerHandle;
use shoal_manager_core::cluster::images::has_copy;
use shoal_manager_core::services::revision::{self, Logins};
use shoal_manager_core::services::stack::restored;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{DigestSource, ServiceSpec};
use shoal_proto::time::Timestamp;

use crate::policy::services::login_of;

const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of images that the nodes are asked for at the same time.
const PARALLEL_QUESTIONS: usize = 8;

/// Returns the specs to which a request returns; none if it is no rollback, or the leader will refuse it.
pub(super) fn restored_specs(
    store: &Store,
    request: &ControlRequest,
    now: Timestamp,
) -> Vec<ServiceSpec> {
    let renewed = |service: &Service, spec: &ServiceSpec| {
        let mut spec = spec.clone();
        Logins::of_service(store, service).renew(&mut spec);
        Some(vec![spec])
    };
    let specs = || match request {
        ControlRequest::RollbackService { id, .. } => {
            let service = store.service(*id)?;
            let target = revision::default_target(store, service, now).map(|former| &former.spec);
            renewed(service, target.or(service.previous_spec.as_deref())?)
        }
        ControlRequest::SteerService { id, steering } => {
            let service = store.service(*id)?;
            let mut history = service.history.iter();
            let former = match steering {
                Steering::RollBackTo(to) => history.find(|former| former.revision.number == *to),
                Steering::RollBackToLastGood => revision::last_good(store, service, now),
                _ => None,
            };
            renewed(service, &former?.spec)
        }
        ControlRequest::RollbackStack {
            name,
            to,
            with_secrets,
        } => {
            let stack = store.stack_by_name(name)?;
            let revision = match to {
                Some(to) => stack.revisions().find(|revision| revision.number == *to),
                None => stack.last_good(),
            };
            let file = restored(store, stack, revision?, *with_secrets).spec;
            Some(Vec::from_iter(file.service_specs().cloned()))
        }
        _ => None,
    };
    specs().unwrap_or_default()
}

/// Fails if the request is a rollback to an image of the cluster that neither a node nor a registry has.
pub(super) async fn check_images(
    engine: &Engine,
    manager: &ManagerHandle,
    request: &ControlRequest,
) -> Result<(), Failure> {
    let store = manager.local();
    let mut specs = restored_specs(&store, request, manager.now());
    specs.retain(|spec| may_be_gone(&store, spec));

    for group in specs.chunks(PARALLEL_QUESTIONS) {
        let asking = Vec::from_iter(group.iter().map(|spec| is_available(engine, manager, spec)));
        let mut answers = group.iter().zip(join_all(asking).await);
        if let Some((spec, _)) = answers.find(|(_, is_available)| !is_available) {
            return Err(Failure::conflict(format!(
                "cannot roll back {}: no reachable node has its image {} any more, so nothing was changed: choose \
                 a newer revision, or build and deploy that version again",
                spec.name, spec.task.container.image
            )));
        }
    }
    Ok(())
}

/// Returns whether a spec brings another image, which has come from a node and has no confirmed copy.
fn may_be_gone(store: &Store, spec: &ServiceSpec) -> bool {
    let image = &spec.task.container.image;
    let present = store.service_by_name(&spec.name);
    let is_own = spec.digest_source == DigestSource::ClusterTag || is_sent(image);
    is_own
        && present.is_none_or(|service| service.spec.task.container.image != *image)
        && !has_copy(store, image)
}

fn is_sent(image: &str) -> bool {
    Reference::parse(image).is_ok_and(|name| sent::is_sent(&name))
}

async fn is_available(engine: &Engine, manager: &ManagerHandle, spec: &ServiceSpec) -> bool {
    let image = &spec.task.container.image;
    if engine.images().resolve(image).is_ok() || manager.is_image_on_a_node(image).await {
        return true;
    }

    // A user may have pushed a built image after its deployment.
    let asking = engine
        .registry()
        .distribution_at_origin(image, login_of(spec));
    !is_sent(image)
        && matches!(
            tokio::time::timeout(REGISTRY_TIMEOUT, asking).await,
            Ok(Ok(_))
        )
}
