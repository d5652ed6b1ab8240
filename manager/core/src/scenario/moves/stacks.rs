//! Moves that a deployment causes.

use shoal_proto::control::StackRequest;
use shoal_proto::object::stack::{Dependency, StackService, StackState};

use super::*;

#[test]
fn sharers_get_new_constraints_although_one_depends_on_the_other() {
    let mut world = World::new(2);
    world.disks = Some(Disks::default());
    for number in [1, 2] {
        let mut services = ["db", "backup"].map(|name| StackService {
            spec: mounting(name, &["rows"]),
            ..StackService::default()
        });
        services[1]
            .depends_on
            .insert("db".into(), Dependency::default());
        for service in &mut services {
            constrain(&mut service.spec, &format!("node.hostname==n{number}"));
        }
        let file = StackRequest {
            name: "shop".into(),
            services: services.into(),
            ..StackRequest::default()
        };
        world
            .request(ControlRequest::DeployStack(Box::new(file)))
            .unwrap();
        for _ in 0..60 {
            world.turn();
            world.pass(1);
        }

        let store = &world.store;
        assert_eq!(
            store.stack_by_name("shop").unwrap().revision.state,
            StackState::Deployed
        );
        assert_eq!(
            Vec::from_iter(store.volumes().map(|volume| volume.node)),
            [node(number)]
        );
        assert_eq!(
            store
                .tasks_of_volume(store.volumes().next().unwrap())
                .count(),
            2
        );
    }
}
