//! Requests that deploy, roll back and remove a stack. The requests for all services and secrets interfere with it.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_proto::control::{ControlRequest, StackRequest};
use shoal_proto::object::stack::{Condition, Dependency, StackService};
use shoal_proto::spec::{FileTarget, SecretReference, SecretSpec};

use super::set_image;

const STACK: &str = "shop";
const SECRET: &str = "shop_password";

pub(super) fn request(random: &mut StdRng) -> ControlRequest {
    match random.random_range(0..8) {
        0 => ControlRequest::RemoveStack(STACK.to_owned()),
        1 | 2 => ControlRequest::RollbackStack {
            name: STACK.to_owned(),
            to: None,
            with_secrets: false,
        },
        _ => deploy(random),
    }
}

/// Returns the deployment of a database, a migration and an application, which start in this order.
pub(super) fn deploy(random: &mut StdRng) -> ControlRequest {
    let db = service("db", &["web:1", "web:1", "slow:1"], random);
    let mut migrate = service("migrate", &["job:1", "job:1", "job:2", "crash:1"], random);
    let name = if random.random_bool(0.8) {
        "app"
    } else {
        "renamed"
    };
    let mut app = service(name, &["web:1", "web:2", "web:3", "broken:1"], random);
    depend(&mut migrate, &db, Condition::Healthy);
    depend(&mut app, &migrate, Condition::Completed);
    Arc::make_mut(&mut app.spec.task).container.secrets = vec![SecretReference {
        name: SECRET.to_owned(),
        target: FileTarget {
            name: SECRET.to_owned(),
            ..FileTarget::default()
        },
        ..SecretReference::default()
    }];

    ControlRequest::DeployStack(Box::new(StackRequest {
        name: STACK.to_owned(),
        services: vec![db, migrate, app],
        secrets: vec![SecretSpec {
            name: SECRET.to_owned(),
            data: vec![random.random_range(0..3)],
            ..SecretSpec::default()
        }],
        prune: random.random_bool(0.5),
        ..StackRequest::default()
    }))
}

fn service(name: &str, images: &[&str], random: &mut StdRng) -> StackService {
    let mut service = StackService {
        keeps_replicas: true,
        ..StackService::default()
    };
    service.spec.name = format!("{STACK}_{name}");
    set_image(
        &mut service.spec,
        images[random.random_range(0..images.len())],
    );
    service
}

fn depend(service: &mut StackService, awaited: &StackService, condition: Condition) {
    let dependency = Dependency {
        condition,
        ..Dependency::default()
    };
    service
        .depends_on
        .insert(awaited.spec.name.clone(), dependency);
}
