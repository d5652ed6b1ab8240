//! Matches the running images again when they or the advisories change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use shoal_api_types::{Exposure, ScanReport};
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use tokio::time::{Instant, sleep, sleep_until};

use super::running::Running;
use super::summary::{Announced, summarize};
use super::survey::Survey;
use super::{is_unchecked, report};
use crate::advisories::Advisories;

/// Time in which changes are collected.
const DEBOUNCE: Duration = Duration::from_secs(2);
/// The pause grows by this for each task, so that large clusters spend no larger share of their time here.
const DEBOUNCE_PER_TASK: Duration = Duration::from_micros(100);
/// Time after which the nodes are asked again about unchecked tasks.
const RETRY: Duration = Duration::from_secs(30);
/// Exceptions expire and advisories grow old without any change.
const REFRESH: Duration = Duration::from_mins(15);

pub struct Monitor {
    engine: Engine,
    pub(super) advisories: Arc<Advisories>,
    latest: ArcSwap<Exposure>,
    pub(super) survey: ArcSwap<Survey>,
}

impl Monitor {
    pub fn new(engine: Engine, advisories: Arc<Advisories>) -> Self {
        Self {
            engine,
            advisories,
            latest: ArcSwap::default(),
            survey: ArcSwap::default(),
        }
    }

    pub fn latest(&self) -> Arc<Exposure> {
        self.latest.load_full()
    }

    /// Runs while this node is a manager with advisories. Without advisories, nothing wakes it.
    pub async fn run(self: Arc<Self>, node: Arc<dyn NodeControl>) {
        let mut advisories = self.advisories.changes();
        while advisories.wait_for(|version| *version != 0).await.is_ok() {
            if let Some(manager) = node.manager() {
                tokio::select! {
                    () = manager.stopped() => {}
                    _ = advisories.wait_for(|version| *version == 0) => {}
                    Err(failure) = follow_manager(&self, &manager) => {
                        tracing::error!(%failure, "cannot look for vulnerable services");
                    }
                }
                self.latest.store(Arc::default());
                self.survey.store(Arc::default());
            }
            sleep(DEBOUNCE).await;
        }
    }
}

async fn follow_manager(monitor: &Monitor, manager: &ManagerHandle) -> Result<(), Failure> {
    let mut advisories = monitor.advisories.changes();
    let mut changes = manager.changes();
    let mut state = State::default();
    let mut refresh_at = Instant::now();
    let mut due_at = refresh_at;
    let mut matched_version = 0;

    loop {
        let version = *advisories.borrow_and_update();
        if version != matched_version || refresh_at <= Instant::now() {
            matched_version = version;
            state.reports.clear();
            due_at = Instant::now();
            refresh_at = due_at + REFRESH;
        }

        changes.mark_unchanged();
        let running = Running::observe(manager.local(), BTreeSet::new()).await?;
        if running != state.running || due_at <= Instant::now() {
            state.running = running;
            due_at = match state.check(monitor, manager).await? {
                true => refresh_at,
                false => Instant::now() + RETRY,
            };
        }

        tokio::select! {
            Ok(()) = advisories.changed() => {}
            Ok(()) = changes.changed() => {}
            () = sleep_until(due_at) => {}
        }
        let tasks = manager.local().task_count();
        sleep(DEBOUNCE + DEBOUNCE_PER_TASK.mul_f64(tasks as f64)).await;
    }
}

#[derive(Default)]
struct State {
    running: Running,
    /// Reports without exceptions, by the id of the image.
    reports: BTreeMap<String, ScanReport>,
    announced: Announced,
}

impl State {
    /// Publishes the result and its events. Returns whether all tasks were checked.
    async fn check(&mut self, monitor: &Monitor, manager: &ManagerHandle) -> Result<bool, Failure> {
        let survey = monitor
            .survey
            .load_full()
            .renew(&self.running, manager)
            .await;
        let mut images = survey.images(&self.running);

        let mut earlier = std::mem::take(&mut self.reports);
        for image in &mut images {
            let Some(software) = survey.software(&image.id) else {
                continue;
            };
            image.report = match earlier.remove(&image.id) {
                Some(known) if !is_unchecked(&known) => known,
                _ => report(&monitor.advisories, software).await,
            };
            self.reports.insert(image.id.clone(), image.report.clone());
            image.report.except(&self.running.exceptions, manager.now());
        }

        monitor.survey.store(Arc::new(survey));
        monitor.latest.store(Arc::new(Exposure {
            advisories: monitor.advisories.sets().await?,
            ..summarize(&images)
        }));

        let store = manager.local();
        for attributes in self.announced.update(&images, &self.running.idle) {
            if let Some(service) = store.service_by_name(&attributes["name"]) {
                let id = service.id.to_string();
                let events = monitor.engine.events();
                events.publish_scoped("swarm", "service", "vulnerable", &id, attributes);
            }
        }
        Ok(!images.iter().any(|image| is_unchecked(&image.report)))
    }
}
