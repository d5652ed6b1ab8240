//! Decides whether a caller may send a request to the leader.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use shoal_engine::image::reference::Reference;
use shoal_kit::clock::{Clock, SystemClock};
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::data::mover;
use shoal_manager_core::services::revision;
use shoal_manager_core::services::stack::{restored, with_protection};
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::points::together;
use shoal_proto::control::{ControlRequest, StackRequest};
use shoal_proto::error::Failure;
use shoal_proto::id::{ServiceId, VolumeId};
use shoal_proto::object::UserRole;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::object::certificate::CertificateRequest;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{ConfigSpec, Labels, NetworkSpec, SecretSpec, ServiceSpec};

use super::confinement::{check_network, check_task};
use super::ownership::{Deployer, Refusal, SHARED_LABEL, Scope, Verdict, refuse_any};
use super::{Caller, guards, ports, routes, settings};

/// Fails unless the caller may make the change. A deployer's rollback that names no revision gets the number of the
/// checked revision, because the leader might choose another one.
pub(crate) fn check_change(
    caller: &Caller,
    store: &Store,
    request: &mut ControlRequest,
) -> Result<(), Failure> {
    let Some(user) = caller.limits() else {
        return Ok(());
    };
    change(Deployer { user, store }, request).map_err(|refusal| refusal.of(user))
}

/// Fails unless the caller may replace the data of the volumes with this name.
pub(crate) fn check_volume(caller: &Caller, store: &Store, name: &str) -> Result<(), Failure> {
    let Some(user) = caller.limits() else {
        return Ok(());
    };
    volume(Deployer { user, store }, name).map_err(|refusal| refusal.of(user))
}

/// Fails unless the caller may pause the tasks of a service, and run its command for backups.
pub(crate) fn check_backup(caller: &Caller, store: &Store, id: ServiceId) -> Result<(), Failure> {
    check_change(
        caller,
        store,
        &mut ControlRequest::RunJob { id, replace: false },
    )
}

/// Fails unless the caller may read the output of a command, which can hold all that its task has reached.
pub(crate) fn check_output(
    caller: &Caller,
    store: &Store,
    backup: &Snapshot,
) -> Result<(), Failure> {
    let Some(user) = caller.limits() else {
        return Ok(());
    };
    output(Deployer { user, store }, backup).map_err(|refusal| refusal.of(user))
}

/// Returns whether a new spec may take the registry login of a `known` one. A deployer could otherwise send an admin's
/// password to any server, or read all images of that admin.
pub fn inherits_login(caller: &Caller, spec: &ServiceSpec, known: &ServiceSpec) -> bool {
    caller.limits().is_none() || repository_of(spec) == repository_of(known)
}

fn repository_of(spec: &ServiceSpec) -> Option<String> {
    let image = Reference::parse(&spec.task.container.image).ok()?;
    Some(image.name())
}

fn change(deployer: Deployer<'_>, request: &mut ControlRequest) -> Verdict {
    use ControlRequest as Request;

    match request {
        Request::CreateService(spec) => service(deployer.member(&spec.labels)?, spec, None, None),
        Request::UpdateService {
            id,
            spec,
            version: _,
            edit: _,
        } => {
            let (scope, present) = deployer.service(*id)?;
            service(scope, spec, Some(&present.spec), None)
        }
        Request::RollbackService { id, version: _ } => {
            let id = *id;
            if let Some(steering) = roll_back(deployer, id)? {
                *request = Request::SteerService { id, steering };
            }
            Ok(())
        }
        Request::SteerService { id, steering } => steer(deployer, *id, steering),
        Request::RunJob { id, replace: _ }
        | Request::Backups(BackupRequest::Accept { service: id, .. }) => {
            let (scope, present) = deployer.service(*id)?;
            check_present(scope, &present.spec)
        }
        Request::RemoveService(id) => deployer.service(*id).map(drop),

        Request::DeployStack(request) => deployment(deployer, request),
        Request::RollbackStack {
            name,
            to,
            with_secrets,
        } => stack_rollback(deployer.stack(name)?, to, *with_secrets),
        Request::RemoveStack(name) => deployer.stack(name).map(drop),

        Request::CreateNetwork(spec) => network(deployer.member(&spec.labels)?, spec),
        Request::RemoveNetwork(id) => deployer.network(*id),
        Request::CreateSecret(spec) => secret(deployer.member(&spec.labels)?, spec),
        Request::UpdateSecret {
            id,
            labels,
            version: _,
        } => relabel(deployer.secret(*id)?, labels),
        Request::RemoveSecret(id) => deployer.secret(*id).map(drop),
        Request::CreateConfig(spec) => config(deployer.member(&spec.labels)?, spec),
        Request::UpdateConfig {
            id,
            labels,
            version: _,
        } => relabel(deployer.config(*id)?, labels),
        Request::RemoveConfig(id) => deployer.config(*id).map(drop),

        Request::MoveVolume { id, to: _ } | Request::CancelVolumeMove(id) => {
            volume_by_id(deployer, *id)?;
            let group = mover::group_of(deployer.store, *id);
            group.iter().try_for_each(|one| volume(deployer, &one.name))
        }
        Request::UseVolume { name, node: _ } => volume(deployer, name),
        Request::ForgetVolume(id) => volume_by_id(deployer, *id),

        Request::Backups(BackupRequest::Promote { id, .. }) => {
            volume_by_id(deployer, *id)?;
            let group = deployer
                .store
                .volume(*id)
                .map(|one| together(deployer.store, one));
            group
                .iter()
                .flatten()
                .try_for_each(|one| volume(deployer, &one.name))
        }
        Request::Certificates(CertificateRequest::Retry(host)) => {
            routes::check_retry(deployer, host)
        }
        Request::ChangeSessions { user, .. } if *user == deployer.user.name => Ok(()),
        _ => Err(Refusal::needs(UserRole::Admin)),
    }
}

/// Checks a spec that replaces `present`, or that is new. `file` is the deployment that brings the spec.
fn service(
    scope: Scope<'_>,
    spec: &ServiceSpec,
    present: Option<&ServiceSpec>,
    file: Option<&StackRequest>,
) -> Verdict {
    let ServiceSpec {
        name,
        labels,
        task,
        endpoint,
        ..
    } = spec;
    scope.check_name(
        "service",
        name,
        by_name(scope, name).map(|holder| &holder.labels),
    )?;
    // The leader gives the services of a deployment their label.
    if file.is_none() {
        scope.check_stays(labels)?;
    }

    present.map_or(Ok(()), |present| check_present(scope, present))?;
    check_task(scope, name, task, file)?;
    settings::check(scope, spec, present)?;
    guards::check(scope.store, spec, present, file)?;

    let held = present.map_or(&[][..], |present| &present.endpoint.ports);
    endpoint
        .ports
        .iter()
        .try_for_each(|port| ports::check(scope, port, held))
}

fn by_name<'a>(scope: Scope<'a>, name: &str) -> Option<&'a ServiceSpec> {
    scope
        .store
        .service_by_name(name)
        .map(|service| &service.spec)
}

/// Fails if an admin has given the service more access. Even its unchanged spec may name a tag that the deployer
/// pushes, so the deployer must start no task of it.
fn check_present(scope: Scope<'_>, present: &ServiceSpec) -> Verdict {
    check_task(scope, &present.name, &present.task, None).map_err(|refusal| {
        refusal.about("the service has access beyond its stack, so a deployer can only remove it")
    })
}

/// Returns the steering that names the checked revision; `None` if the rollback leads to the previous spec.
fn roll_back(deployer: Deployer<'_>, id: ServiceId) -> Result<Option<Steering>, Refusal> {
    let (scope, present) = deployer.service(id)?;
    let target = revision::default_target(deployer.store, present, SystemClock.now());
    let spec = target.map(|former| &former.spec);
    if let Some(spec) = spec.or(present.previous_spec.as_deref()) {
        service(scope, spec, Some(&present.spec), None)?;
    }
    Ok(target.map(|former| Steering::RollBackTo(former.revision.number)))
}

fn steer(deployer: Deployer<'_>, id: ServiceId, steering: &mut Steering) -> Verdict {
    let (scope, present) = deployer.service(id)?;
    let mut history = present.history.iter();
    let target = match *steering {
        Steering::Pause | Steering::Resume | Steering::Promote | Steering::Rebalance => {
            return check_present(scope, &present.spec);
        }
        Steering::RollBackTo(number) => history.find(|former| former.revision.number == number),
        Steering::RollBackToLastGood => {
            revision::last_good(deployer.store, present, SystemClock.now())
        }
    };
    let target = target.ok_or_else(|| Refusal::missing("revision to return to"))?;

    *steering = Steering::RollBackTo(target.revision.number);
    service(scope, &target.spec, Some(&present.spec), None)
}

fn deployment(deployer: Deployer<'_>, request: &StackRequest) -> Verdict {
    let StackRequest {
        name,
        services,
        networks,
        secrets,
        configs,
        prune: _,
        prune_except: _,
    } = request;
    let scope = deployer.stack(name)?;

    networks
        .values()
        .try_for_each(|spec| network(scope, spec))?;
    secrets.iter().try_for_each(|spec| secret(scope, spec))?;
    configs.iter().try_for_each(|spec| config(scope, spec))?;
    services
        .iter()
        .try_for_each(|one| stack_service(scope, &one.spec, Some(request)))
}

fn stack_rollback(scope: Scope<'_>, to: &mut Option<u64>, with_secrets: bool) -> Verdict {
    let missing = || Refusal::missing("revision to return to");
    let stack = scope.store.stack_by_name(scope.stack).ok_or_else(missing)?;
    let target = match *to {
        Some(number) => stack.revisions().find(|revision| revision.number == number),
        None => stack.last_good(),
    };
    let target = target.ok_or_else(missing)?;

    *to = Some(target.number);
    let file = restored(scope.store, stack, target, with_secrets).spec;
    file.service_specs()
        .try_for_each(|spec| stack_service(scope, spec, None))
}

fn stack_service(scope: Scope<'_>, spec: &ServiceSpec, file: Option<&StackRequest>) -> Verdict {
    let stack = scope.store.stack_by_name(scope.stack);
    let kept = stack.map(|stack| with_protection(scope.store, stack, spec));
    service(
        scope,
        kept.as_ref().unwrap_or(spec),
        by_name(scope, &spec.name),
        file,
    )
    .map_err(|refusal| refusal.about(&format!("service {:?}", spec.name)))
}

fn output(deployer: Deployer<'_>, backup: &Snapshot) -> Verdict {
    let scope = deployer.stack(&backup.stack)?;
    let present = by_name(scope, &backup.service).filter(|spec| scope.owns(&spec.labels));
    let reason = match (backup.is_confined, present) {
        (Some(true), _) => return Ok(()),
        (Some(false), _) => "had access beyond its stack",
        (None, Some(spec)) if check_present(scope, spec).is_ok() => return Ok(()),
        (None, Some(_)) => "has access beyond its stack",
        (None, None) => "is no longer in the stack, and the backup does not tell its access",
    };
    let refusal = Refusal::for_admins("restoring its output");
    Err(refusal.about(&format!("the service {} {reason}", backup.service)))
}

fn volume_by_id(deployer: Deployer<'_>, id: VolumeId) -> Verdict {
    let found = deployer
        .store
        .volume(id)
        .ok_or_else(|| Refusal::missing("volume"))?;
    volume(deployer, &found.name)
}

/// A decision about a volume restarts tasks, also those of its namesakes. So the deployer needs the right to change all
/// their services.
fn volume(deployer: Deployer<'_>, name: &str) -> Verdict {
    let scope = deployer.volume(name)?;
    let users = scope.store.volumes_named(name).flat_map(|one| &one.users);
    let mut services = BTreeSet::from_iter(users.map(|user| &*user.service));
    services.extend(
        scope
            .store
            .services_mounting(name)
            .map(|service| service.spec.name.as_str()),
    );

    for spec in services
        .into_iter()
        .filter_map(|service| by_name(scope, service))
    {
        let about =
            |refusal: Refusal| refusal.about(&format!("{} uses the volume {name}", spec.name));
        scope
            .check_name("service", &spec.name, Some(&spec.labels))
            .map_err(about)?;
        check_present(scope, spec).map_err(about)?;
    }
    Ok(())
}

fn network(scope: Scope<'_>, spec: &NetworkSpec) -> Verdict {
    let holder = scope.store.network_by_name(&spec.name).map(|one| &one.spec);
    let labels = holder.map(|holder| &holder.labels);
    scope.check_name("network", &spec.name, labels)?;
    check_sharing(labels, &spec.labels)?;
    // A deployment uses the existing network of this name.
    holder.into_iter().chain([spec]).try_for_each(check_network)
}

fn secret(scope: Scope<'_>, spec: &SecretSpec) -> Verdict {
    let holder = scope
        .store
        .secret_by_name(&spec.name)
        .map(|one| &one.spec.labels);
    scope.check_name("secret", &spec.name, holder)?;
    check_sharing(holder, &spec.labels)
}

fn config(scope: Scope<'_>, spec: &ConfigSpec) -> Verdict {
    let holder = scope
        .store
        .config_by_name(&spec.name)
        .map(|one| &one.spec.labels);
    scope.check_name("config", &spec.name, holder)?;
    check_sharing(holder, &spec.labels)
}

fn relabel((scope, old): (Scope<'_>, &Labels), new: &Labels) -> Verdict {
    scope.check_stays(new)?;
    check_sharing(Some(old), new)
}

fn check_sharing(old: Option<&Labels>, new: &Labels) -> Verdict {
    let is_changed = old.and_then(|old| old.get(SHARED_LABEL)) != new.get(SHARED_LABEL);
    refuse_any(&[(&format!("changing the label {SHARED_LABEL}"), is_changed)])
}
