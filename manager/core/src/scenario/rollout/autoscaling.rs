//! Services that scale themselves.

use std::sync::Arc;

use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::Cluster;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::autoscale::{Autoscale, Bounds, Step, Target};
use shoal_proto::spec::{Mount, MountKind, ServiceMode, ServiceSpec, UpdateOrder};

use super::{Web, spec};
use crate::report::incident::{Incident, incidents};
use crate::store::change::Change;
use crate::testing::load::Load;
use crate::testing::{World, image};

const TARGETS: [Target; 2] = [Target::MilliCpus(1000), Target::OpenRequests(1)];

fn elastic(replicas: u64, target: Target) -> ServiceSpec {
    ServiceSpec {
        routes: parse_routes("http://web.test:80").unwrap(),
        autoscale: Autoscale {
            bounds: Some(Bounds { min: 2, max: 20 }),
            target: Some(target),
        },
        ..spec(replicas, UpdateOrder::StartFirst)
    }
}

impl Web {
    fn elastic(replicas: u64, target: Target) -> Self {
        Self::crowded(elastic(replicas, target), 1)
    }

    fn replicas(&self) -> u64 {
        match self.world.service(self.id).spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            other => panic!("{other:?}"),
        }
    }

    fn steps(&self) -> Vec<String> {
        let changes = self.world.store.changes_since(0).unwrap().into_iter();
        let step = |incident| match incident {
            Incident::Autoscaled(_, step) => Some(format!("{}: {}", step.to, step.reason)),
            _ => None,
        };
        changes.flat_map(incidents).filter_map(step).collect()
    }

    /// Returns the warnings.
    fn ask_for(&mut self, replicas: u64, name: &str) -> String {
        let service = self.world.service(self.id);
        let mut spec = Box::new(service.spec.clone());
        spec.mode = ServiceMode::Replicated { replicas };
        image(&mut spec, name);
        let answer = self.world.request(ControlRequest::UpdateService {
            id: self.id,
            version: service.meta.version,
            spec,
            edit: None,
        });
        match answer.unwrap() {
            ControlResponse::Service(_, warnings) => warnings.join("\n"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_service_follows_its_load_within_its_bounds() {
    for (target, load_text) in TARGETS
        .into_iter()
        .zip(["50.00 processors in use", "50.0 open requests"])
    {
        let mut web = Web::elastic(1, target);
        assert_eq!(web.replicas(), 2);

        let mut load = Load::with_demand(50.0);
        load.run(&mut web.world, 180);
        assert_eq!(web.world.running(web.id).len(), 20);
        assert_eq!(
            web.steps()[0],
            format!("6: {load_text}, at a target of 1 for each task")
        );

        load.demand = 0.0;
        load.run(&mut web.world, 280);
        assert_eq!(web.replicas(), 20);
        load.run(&mut web.world, 600);
        assert_eq!(web.world.running(web.id).len(), 2);
        assert_eq!(web.steps().len(), 4);
    }
}

#[test]
fn the_start_of_new_tasks_causes_no_further_growth() {
    let mut web = Web::elastic(2, TARGETS[0]);
    let mut load = Load::with_demand(3.5);
    load.start_cost_seconds = 60.0;
    load.run(&mut web.world, 900);
    assert_eq!((web.replicas(), web.steps().len()), (4, 1));
}

#[test]
fn tasks_without_a_node_stop_the_growth() {
    let mut spec = elastic(2, TARGETS[1]);
    Arc::make_mut(&mut spec.task).placement.max_replicas = 2;
    let mut web = Web::crowded(spec, 1);
    Load::with_demand(500.0).run(&mut web.world, 900);
    assert_eq!(web.replicas(), 6);
}

#[test]
fn missing_figures_an_election_and_an_update_each_delay_the_shrinking() {
    let troubles: [fn(&mut Web, &mut Load); 3] = [
        |web, load| {
            load.is_silent = true;
            load.run(&mut web.world, 600);
            load.is_silent = false;
        },
        |_, load| *load = Load::default(),
        |web, load| {
            web.world.update(web.id, |spec| spec.canaries = Some(1));
            web.deploy("web:2");
            load.run(&mut web.world, 600);
            web.steer(Steering::Promote);
        },
    ];
    for target in TARGETS {
        for trouble in troubles {
            let mut web = Web::elastic(8, target);
            let mut load = Load::default();
            load.run(&mut web.world, 200);
            trouble(&mut web, &mut load);
            load.run(&mut web.world, 280);
            assert_eq!(web.replicas(), 8);
            load.run(&mut web.world, 80);
            assert_eq!(web.replicas(), 2);
        }
    }
}

#[test]
fn a_step_leaves_the_history_alone_and_a_rollback_keeps_the_number() {
    let mut web = Web::elastic(2, TARGETS[1]);
    web.deploy("web:2");
    let mut before = (*web.world.service(web.id)).clone();
    Load::with_demand(3.5).run(&mut web.world, 90);

    let after = web.world.service(web.id);
    before.meta = after.meta;
    before.spec.mode = ServiceMode::Replicated { replicas: 4 };
    before.autoscaled.clone_from(&after.autoscaled);
    assert_eq!(before, *after);

    let id = web.id;
    let version = after.meta.version;
    web.world
        .request(ControlRequest::RollbackService { id, version })
        .unwrap();
    web.after(1);
    assert_eq!(web.state(), "rollback_completed 1 1 1 1");

    web.world.update(id, |spec| {
        spec.autoscale.bounds = Some(Bounds { min: 30, max: 40 })
    });
    assert_eq!(web.replicas(), 30);
    web.steer(Steering::RollBackTo(2));
    assert_eq!(web.replicas(), 20);
}

#[test]
fn a_user_scales_within_the_bounds_or_stops_the_service() {
    let mut web = Web::elastic(2, TARGETS[1]);
    for (asked, name, given, warning) in [
        (5, "web:1", 5, "the load may change the number again"),
        (2, "web:2", 5, "it has 5 instead of 2"),
        (50, "web:2", 20, "it has 20 instead of 50"),
        (0, "web:2", 0, "not until you start it again"),
    ] {
        assert!(web.ask_for(asked, name).contains(warning), "{warning}");
        assert_eq!(web.replicas(), given);
    }

    let mut load = Load::with_demand(50.0);
    load.run(&mut web.world, 60);
    assert_eq!((load.questions, web.replicas()), (0, 0));
}

#[test]
fn a_stale_step_changes_nothing() {
    let mut web = Web::elastic(4, TARGETS[1]);
    web.world.update(web.id, |spec| spec.canaries = Some(1));
    web.deploy("web:2");
    for (from, to, replicas) in [(3, 6, 4), (4, 21, 4), (4, 3, 4), (4, 6, 6)] {
        let step = Step {
            from,
            to,
            ..Step::default()
        };
        web.world
            .request(ControlRequest::Autoscale { id: web.id, step })
            .unwrap();
        assert_eq!(web.replicas(), replicas);
    }
    web.after(1);
    assert_eq!(web.state(), "paused 1 1 1 1 1 2");
}

#[test]
fn a_restored_cluster_decides_nothing_until_it_is_confirmed() {
    let mut web = Web::elastic(2, TARGETS[1]);
    let mut cluster = Cluster::clone(web.world.store.cluster().unwrap());
    cluster.recovery.get_or_insert_default().is_unconfirmed = true;
    web.world.apply(&[Change::update(cluster)]);

    let mut load = Load::with_demand(50.0);
    load.run(&mut web.world, 60);
    let step = Step {
        from: 2,
        to: 3,
        ..Step::default()
    };
    web.world
        .request(ControlRequest::Autoscale { id: web.id, step })
        .unwrap();
    assert_eq!((load.questions, web.replicas()), (0, 2));
}

#[test]
fn settings_that_cannot_work_are_refused() {
    let refusal = |change: fn(&mut ServiceSpec)| {
        let mut spec = Box::new(elastic(2, TARGETS[1]));
        change(&mut spec);
        let answer = World::new(1).request(ControlRequest::CreateService(spec));
        answer.unwrap_err().message
    };
    let add_volume = |spec: &mut ServiceSpec| {
        Arc::make_mut(&mut spec.task).container.mounts = vec![Mount {
            kind: MountKind::Volume,
            source: "data".into(),
            target: "/data".into(),
            ..Mount::default()
        }];
    };

    assert!(refusal(|spec| spec.mode = ServiceMode::Global).contains("a replicated service"));
    assert!(refusal(|spec| spec.routes.clear()).contains("add one with --route"));
    assert!(refusal(add_volume).contains("would write the volume data"));
}
