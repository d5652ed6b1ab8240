//! A service outlives the login of its private image, and nodes send an expired login only seldom.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::object::TaskState;
use shoal_proto::object::image::CopyState;
use shoal_proto::spec::{RegistryAuth, ServiceMode, ServiceSpec};
use tokio::time::sleep;

use super::run::Run;
use crate::containers::images::REPOSITORY;

/// This service starts while its login is valid.
const EARLY: &str = "early-login";
/// This service has another image, which it asks for after the login has expired.
const LATE: &str = "late-login";

const DONE_WITHIN: Duration = Duration::from_secs(120);
/// Time for which the late service fails. The pauses after refusals allow each node two attempts in it, and a third
/// if the commands around it are slow.
const REFUSED_FOR: Duration = Duration::from_secs(60);
const MOST_REFUSALS: u32 = 3;

fn image_of(service: &str) -> String {
    let digit = if service == EARLY { "1" } else { "2" };
    format!("{REPOSITORY}:{digit}@sha256:{}", digit.repeat(64))
}

fn create(store: &Store, name: &str) -> Vec<ControlRequest> {
    if store.service_by_name(name).is_some() {
        return Vec::new();
    }

    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode: ServiceMode::Replicated { replicas: 1 },
        ..ServiceSpec::default()
    };
    let container = &mut Arc::make_mut(&mut spec.task).container;
    container.image = image_of(name);
    container.registry_auth = RegistryAuth::new("login");
    vec![ControlRequest::CreateService(Box::new(spec))]
}

/// Returns the node on which the early service runs.
fn running_on(store: &Store) -> Option<NodeId> {
    let service = store.service_by_name(EARLY)?;
    let mut tasks = store.tasks_of_service(service.id);
    let running = tasks.find(|task| task.is_runnable() && task.status.state == TaskState::Running);
    running?.node_id
}

/// Forbids the early service its present node.
fn displace(store: &Store) -> Vec<ControlRequest> {
    let service = store.service_by_name(EARLY);
    let service = service.filter(|service| service.spec.task.placement.constraints.is_empty());
    let Some((service, node)) = service.zip(running_on(store)) else {
        return Vec::new();
    };

    let mut spec = service.spec.clone();
    Arc::make_mut(&mut spec.task).placement.constraints = vec![format!("node.id!={node}")];
    vec![ControlRequest::UpdateService {
        id: service.id,
        version: service.meta.version,
        spec: Box::new(spec),
        edit: None,
    }]
}

fn remove(store: &Store) -> Vec<ControlRequest> {
    let services = [EARLY, LATE].map(|name| store.service_by_name(name));
    let left = services.into_iter().flatten();
    left.filter(|service| !service.pending_delete)
        .map(|service| ControlRequest::RemoveService(service.id))
        .collect()
}

impl Run {
    /// In some runs, lets a login expire, and takes the image from the only node that has pulled it.
    pub(super) async fn outlive_login(&self) -> Result<(), String> {
        if self.living().len() < 2 || !self.world.random("login").random_ratio(1, 4) {
            return Ok(());
        }

        self.command_until("get a private image", |store| create(store, EARLY))
            .await?;
        let is_copied = || async { self.check_copies() };
        self.expect("copy the private image", DONE_WITHIN, is_copied)
            .await?;
        let first = running_on(&self.store()?).ok_or("the private image does not run")?;

        self.expire_login(first);
        self.command_until("move the private image", displace)
            .await?;
        self.command_until("get a refused image", |store| create(store, LATE))
            .await?;
        sleep(REFUSED_FOR).await;
        let most = self
            .world
            .outside()
            .registry
            .refusals
            .values()
            .copied()
            .max();
        if let Some(count) = most.filter(|count| *count > MOST_REFUSALS) {
            return Err(format!("a node has sent an expired login {count} times"));
        }

        let has_moved = || async {
            match running_on(&self.store()?) {
                Some(node) if node != first => Ok(()),
                _ => Err("no other node runs the service".to_owned()),
            }
        };
        self.expect("run without its login", DONE_WITHIN, has_moved)
            .await?;
        self.command_until("remove the private images", remove)
            .await?;
        self.heal("an expired login").await
    }

    fn check_copies(&self) -> Result<(), String> {
        let store = self.store()?;
        let kept = store.kept_image(&image_of(EARLY));
        let states = kept.into_iter().flat_map(|kept| kept.copies.values());
        let count = states.filter(|state| **state == CopyState::Present).count();
        if count < self.living().len().min(3) || running_on(&store).is_none() {
            return Err(format!("the image has {count} copies, or does not run"));
        }
        Ok(())
    }

    fn expire_login(&self, loser: NodeId) {
        self.world.event("the login of the private image expires");
        let mut outside = self.world.outside();
        outside.registry.is_login_expired = true;
        for holders in outside.registry.holders.values_mut() {
            holders.remove(&loser);
        }
    }
}
