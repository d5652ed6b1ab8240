//! Requests that create and run jobs. The requests for all services also update, roll back and remove them.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::{Service, TaskState};
use shoal_proto::spec::{Missed, Overlap, RestartPolicy, Schedule, ServiceMode, ServiceSpec};

use super::{service, set_image, update};
use crate::containers::Fate;

const IMAGE: &str = "job:1";

/// Returns a request that creates a job, or runs it again.
pub(super) fn request(store: &Store, random: &mut StdRng) -> ControlRequest {
    let name = format!("job-{}", random.random_range(0..2));
    match store.service_by_name(&name) {
        Some(job) => ControlRequest::RunJob {
            id: job.id,
            replace: random.random_bool(0.3),
        },
        None => ControlRequest::CreateService(Box::new(job(name, store, random))),
    }
}

fn job(name: String, store: &Store, random: &mut StdRng) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name,
        task: service(store, random).task,
        mode: ServiceMode::GlobalJob,
        ..ServiceSpec::default()
    };
    set_image(&mut spec, IMAGE);

    if random.random_bool(0.7) {
        spec.mode = ServiceMode::ReplicatedJob {
            completions: random.random_range(1..7),
            max_concurrent: random.random_range(1..4),
        };
        let limited = RestartPolicy {
            max_attempts: 1,
            ..RestartPolicy::default()
        };
        Arc::make_mut(&mut spec.task).restart = random.random_bool(0.3).then_some(limited);
    }
    if random.random_bool(0.5) {
        spec.schedule = Schedule {
            cron: Some("*/10 * * * * *".to_owned()),
            time_zone: Some("Europe/Berlin".to_owned()),
            overlap: [Overlap::Skip, Overlap::Queue, Overlap::Replace][random.random_range(0..3)],
            missed: [Missed::Run, Missed::Skip][random.random_range(0..2)],
        };
        // Longer than the period, so that nodes of global jobs are late before their runs time out.
        let has_timeout = spec.name.ends_with('1');
        spec.job_timeout = has_timeout.then_some(Duration::from_secs(25));
    }
    spec
}

/// Returns the next request that a job needs to come to an end; `None` if it ends by itself.
pub(super) fn pacify(store: &Store, job: &Service) -> Option<ControlRequest> {
    let wanted = store
        .tasks_of_service(job.id)
        .filter(|task| task.desired_state <= TaskState::Running && job.job.counts(task));
    let mut specs = wanted.map(|task| &task.spec).chain([&job.spec.task]);
    let is_endless = specs.any(|spec| Fate::of(&spec.container.image) != Fate::Completes);
    (is_endless || job.job.is_deferred && !job.job.is_imported).then(|| {
        update(job, |spec| {
            spec.schedule = Schedule::default();
            spec.job_timeout = None;
            set_image(spec, IMAGE);
        })
    })
}
