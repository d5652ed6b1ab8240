//! The load of all services, with one proxy that counts it, and the leader's loop that decides by it.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::network::requests::{NodeCounts, Outcome, Outcomes};

use super::World;
use crate::services::decisions::{Answers, Observer, PERIOD, ProcessorTime, Questions};

#[derive(Default)]
pub(crate) struct Load {
    /// Number of requests that each running task gets in a round.
    pub(crate) requests: u64,
    /// The image whose requests all fail.
    pub(crate) broken: Option<&'static str>,
    /// The outcome of these requests; `None` for an error of the server.
    pub(crate) fault: Option<Outcome>,
    /// Number of open requests of each service, and of the processors that its tasks share.
    pub(crate) demand: f64,
    /// Processor time that a task uses in each of its first two rounds.
    pub(crate) start_cost_seconds: f64,
    /// Whether the nodes do not answer.
    pub(crate) is_silent: bool,
    /// Number of the rounds that have asked nodes for canaries or for scaling.
    pub(crate) questions: usize,
    /// Number of the requests that the leader has sent.
    pub(crate) decisions: usize,
    observer: Observer,
    counts: NodeCounts,
    used: BTreeMap<TaskId, Duration>,
}

impl Load {
    pub(crate) fn with_requests(requests: u64) -> Self {
        Self {
            requests,
            ..Self::default()
        }
    }

    pub(crate) fn with_demand(demand: f64) -> Self {
        Self {
            demand,
            ..Self::default()
        }
    }

    pub(crate) fn run(&mut self, world: &mut World, seconds: u64) {
        for _ in 0..seconds / PERIOD.as_secs() {
            world.pass(PERIOD.as_secs());
            self.counts.process = 1;
            self.counts.has_outcomes = true;
            self.counts.uptime += PERIOD;
            for service in world.store.services() {
                self.serve(world, service.id);
            }

            let questions = self.observer.questions(&world.store, world.now);
            self.questions +=
                usize::from(questions.requests.len() + questions.processors.len() > 0);
            let answers = self.answer(world, &questions);
            for request in self.observer.decide(&world.store, &answers, world.now) {
                self.decisions += 1;
                world.request(request).expect("decided");
            }
            world.run();
        }
    }

    fn serve(&mut self, world: &World, service: ServiceId) {
        let counts = self.counts.services.entry(service).or_default();
        counts.clients.open_us += PERIOD.mul_f64(self.demand).as_micros() as u64;

        let running = world.running(service);
        for task in &running {
            let own = counts.tasks.entry(task.id).or_default();
            own.requests += self.requests;
            let outcome = match self.broken == Some(task.spec.container.image.as_str()) {
                true => self.fault.unwrap_or(Outcome::ServerError),
                false => Outcome::Success,
            };
            let outcomes = Outcomes::of(outcome, self.requests);
            own.outcomes = own.outcomes.plus(outcomes);
            counts.clients.outcomes = counts.clients.outcomes.plus(outcomes);

            let used = self.used.entry(task.id).or_default();
            *used += PERIOD.mul_f64(self.demand / running.len() as f64);
            if world.now.since(task.running_since) <= 2 * PERIOD {
                *used += Duration::from_secs_f64(self.start_cost_seconds);
            }
        }
    }

    fn answer(&self, world: &World, questions: &Questions) -> Answers {
        let mut answers = Answers::default();
        let counts = || (!self.is_silent).then(|| self.counts.clone());
        if !questions.requests.is_empty() {
            answers.requests.insert(NodeId::from_bits(1), counts());
        }
        if questions.watches_sites {
            answers.sites.insert(NodeId::from_bits(1), counts());
        }

        let services = questions.processors.iter().filter(|_| !self.is_silent);
        for task in services.flat_map(|id| world.running(*id)) {
            let used = self.used[&task.id];
            answers.processors.insert(
                task.id,
                ProcessorTime {
                    at: world.now,
                    used,
                },
            );
        }
        answers
    }
}
