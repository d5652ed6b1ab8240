//! Deployments of stacks. Most tests use a database, a migration and an application, which start in this order.

mod blame;
mod decisions;
mod failures;
mod imported;
mod interference;
mod order;
mod property;
mod protection;
mod removal;
mod revisions;
mod secrets;

use std::sync::Arc;

use shoal_proto::control::{ControlRequest, StackRequest};
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::object::Service;
use shoal_proto::object::stack::{Condition, Dependency, Stack, StackService, StackState};
use shoal_proto::spec::{FileTarget, SecretReference, SecretSpec, ServiceSpec};

use crate::services::stack::{Progress, progress};
use crate::testing::{Fate, World, image, replicated};

const STACK: &str = "shop";

struct Shop {
    world: World,
    file: StackRequest,
}

impl Shop {
    fn new() -> Self {
        let mut world = World::new(2);
        for (image, fate) in [
            ("migrate:1", Fate::Completes),
            ("migrate:2", Fate::Completes),
            ("crash", Fate::Fails),
            ("missing", Fate::NoImage),
            ("slow", Fate::Hangs),
        ] {
            world.fates.insert(image.into(), fate);
        }

        let file = StackRequest {
            name: STACK.into(),
            ..StackRequest::default()
        };
        let mut shop = Self { world, file };
        for name in ["app", "db", "migrate"] {
            shop.add(name);
        }
        shop.depend("migrate", "db").condition = Condition::Healthy;
        shop.depend("app", "migrate").condition = Condition::Completed;
        shop
    }

    fn deployed() -> Self {
        let mut shop = Self::new();
        shop.deploy();
        shop
    }

    /// Adds a service with the image `NAME:1` to the file.
    fn add(&mut self, name: &str) {
        self.file.services.push(StackService {
            spec: replicated(name, 1),
            keeps_replicas: true,
            ..StackService::default()
        });
        self.set_image(name, &format!("{name}:1"));
    }

    fn omit(&mut self, name: &str) {
        self.file
            .services
            .retain(|service| service.spec.name != name);
    }

    fn wanted(&mut self, name: &str) -> &mut StackService {
        self.file
            .services
            .iter_mut()
            .find(|service| service.spec.name == name)
            .unwrap()
    }

    fn spec(&mut self, name: &str) -> &mut ServiceSpec {
        &mut self.wanted(name).spec
    }

    fn set_image(&mut self, name: &str, reference: &str) {
        image(self.spec(name), reference);
    }

    /// Gives the application a secret with these contents.
    fn set_password(&mut self, data: &str) {
        let name = "password";
        self.file.secrets = vec![SecretSpec {
            name: name.into(),
            data: data.into(),
            ..SecretSpec::default()
        }];
        Arc::make_mut(&mut self.spec("app").task).container.secrets = vec![SecretReference {
            name: name.into(),
            target: FileTarget {
                name: name.into(),
                ..FileTarget::default()
            },
            ..SecretReference::default()
        }];
    }

    fn depend(&mut self, name: &str, awaited: &str) -> &mut Dependency {
        self.wanted(name)
            .depends_on
            .entry(awaited.into())
            .or_default()
    }

    fn send(&mut self) -> Result<(), Failure> {
        self.world
            .request(ControlRequest::DeployStack(Box::new(self.file.clone())))
            .map(drop)
    }

    fn roll_back(&mut self, to: Option<u64>) -> Result<(), Failure> {
        self.world
            .request(ControlRequest::RollbackStack {
                name: STACK.into(),
                to,
                with_secrets: false,
            })
            .map(drop)
    }

    /// Lets time pass until the deployment ends, but not longer than `seconds`.
    fn wait(&mut self, seconds: u64) -> StackState {
        for _ in 0..seconds {
            self.world.turn();
            if !self.stack().is_deploying() {
                break;
            }
            self.world.pass(1);
        }
        self.stack().revision.state
    }

    /// Sends the file, whose deployment must not end within a minute.
    #[track_caller]
    fn begin(&mut self) {
        self.send().unwrap();
        assert_eq!(
            self.wait(60),
            StackState::Deploying,
            "{:?}",
            self.progress()
        );
    }

    #[track_caller]
    fn succeed(&mut self) {
        assert_eq!(
            self.wait(200),
            StackState::Deployed,
            "{:?}",
            self.progress()
        );
    }

    #[track_caller]
    fn fail_with(&mut self, cause: &str) {
        assert_eq!(self.wait(200), StackState::Failed, "{:?}", self.progress());
        let message = &self.stack().revision.message;
        assert!(message.contains(cause), "{message}");
    }

    #[track_caller]
    fn deploy(&mut self) {
        self.send().unwrap();
        self.succeed();
    }

    fn stack(&self) -> &Stack {
        self.world.store.stack_by_name(STACK).unwrap()
    }

    fn progress(&self) -> Vec<Progress> {
        progress(&self.world.store, self.stack(), self.world.now)
    }

    fn has(&self, name: &str) -> bool {
        self.world.store.service_by_name(name).is_some()
    }

    fn service(&self, name: &str) -> &Service {
        self.world.store.service_by_name(name).unwrap()
    }

    fn image(&self, name: &str) -> &str {
        &self.service(name).spec.task.container.image
    }

    /// Returns the tasks of a service that should run.
    fn tasks(&self, name: &str) -> Vec<TaskId> {
        self.world
            .runnable(self.service(name).id)
            .iter()
            .map(|task| task.id)
            .collect()
    }

    fn migrations(&self) -> usize {
        self.service("migrate").job.runs.len()
    }
}
