//! A table in the form in which requests use it. Counters and connections carry over to the next.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::requests::ServiceCounts;
use shoal_proto::network::route::{ProxyRecord, Route};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::guard::{Access, Guards};
use crate::hop::Hop;
use crate::limits;
use crate::meter::Meter;
use crate::request::matching::Sites;
use crate::sticky::Cookie;
use crate::table::{Place, Service, Table};
use crate::target::Target;

#[derive(Default)]
pub(crate) struct Routing {
    pub(crate) settings: ProxyRecord,
    pub(crate) sites: Sites<Arc<Destination>>,
    /// `None` without a usable certificate. Tasks behind other proxies are then unavailable.
    pub(crate) hop: Option<Arc<Hop>>,
    /// Whether this table or an earlier one has come with the cluster's keys.
    pub(crate) has_keys: bool,
    /// Whether a route has HTTPS.
    pub(crate) needs_certificates: bool,
    pub(crate) guards: Guards,
    targets: HashMap<(TaskId, u16, Place), Arc<Target>>,
    /// The targets that other proxies may ask for.
    local: HashMap<(TaskId, u16), Arc<Target>>,
}

/// A route with the tasks behind it.
pub(crate) struct Destination {
    pub(crate) route: Route,
    pub(crate) service_name: String,
    pub(crate) service: Arc<ServiceState>,
    pub(crate) targets: Vec<Arc<Target>>,
    pub(crate) access: Access,
    /// `None` unless the route is sticky.
    pub(crate) cookie: Option<Cookie>,
    /// See [`Service::is_starting`].
    pub(crate) is_starting: bool,
}

pub(crate) struct ServiceState {
    pub(crate) meter: Arc<Meter>,
    /// One permit for each request that may wait for a task.
    pub(crate) waiting: Semaphore,
}

impl Default for ServiceState {
    fn default() -> Self {
        Self {
            meter: Arc::default(),
            waiting: Semaphore::new(limits::WAITING_OF_SERVICE),
        }
    }
}

impl AsRef<Route> for Destination {
    fn as_ref(&self) -> &Route {
        &self.route
    }
}

impl Routing {
    /// Returns the routing for the next table, and a message if the hop's certificate is unusable.
    pub(crate) fn next(
        &self,
        mut table: Table,
        meters: &mut Meters,
        workers: usize,
    ) -> (Self, Option<String>) {
        let hop = table.settings.hop.as_ref().map(|pair| match &self.hop {
            Some(hop) if hop.pair == *pair => Ok(Arc::clone(hop)),
            _ => Hop::new(pair).map(Arc::new),
        });
        let (hop, refusal) = match hop.transpose() {
            Ok(None) if table.lacks_keys => (self.hop.clone(), None),
            Ok(hop) => (hop, None),
            Err(error) => (
                None,
                Some(format!("cannot use the certificate of the hop: {error}")),
            ),
        };

        let guards = self.guards.next(&mut table);
        let mut next = Self {
            guards,
            settings: table.settings,
            hop,
            has_keys: self.has_keys || !table.lacks_keys,
            ..Self::default()
        };
        meters.note_table(&table.services, Instant::now());
        for service in &table.services {
            next.add(service, self, meters, workers);
        }
        (next, refusal)
    }

    fn add(&mut self, service: &Service, before: &Self, meters: &mut Meters, workers: usize) {
        for (index, route) in service.routes.iter().enumerate() {
            self.needs_certificates |= !route.is_plain;
            let mut targets = Vec::new();
            for task in &service.tasks {
                let is_reachable = self.hop.is_some() || !matches!(task.place, Place::Hop(_));
                let Some(&port) = task.ports.get(index).filter(|_| is_reachable) else {
                    continue;
                };

                let key = (task.id, port, task.place);
                let create =
                    || Arc::new(Target::new(key, meters.task(service.id, task.id), workers));
                let target = self.targets.entry(key);
                let target = target
                    .or_insert_with(|| before.targets.get(&key).cloned().unwrap_or_else(create));
                target.set_silent(task.is_silent);
                if matches!(task.place, Place::Local(_)) {
                    self.local.insert((task.id, port), Arc::clone(target));
                }
                targets.push(Arc::clone(target));
            }

            let destination = Arc::new(Destination {
                route: route.clone(),
                service_name: service.name.clone(),
                service: meters.service(service.id),
                targets,
                access: self.guards.access(route),
                cookie: route.is_sticky.then(|| Cookie::new(service.id, route)),
                is_starting: service.is_starting,
            });
            if matches!(destination.access, Access::Guarded(_)) {
                self.sites.note_guard(Arc::clone(&destination));
            }
            self.sites.insert(destination);
        }
    }

    /// Closes the connections to the tasks that the next table does not have.
    pub(crate) fn give_way_to(&self, next: &Self) {
        for (key, target) in &self.targets {
            if !next.targets.contains_key(key) {
                target.leave();
            }
        }
    }

    /// Returns this table's version of a destination; `None` if the route is gone, or if a request
    /// that was rewritten for `former` does not fit it. The route may have moved to another service.
    pub(crate) fn current(&self, former: &Destination) -> Option<&Arc<Destination>> {
        let current = self.sites.get(&former.route)?;
        let form = |route: &Route| (route.strips_prefix, route.uses_http2);
        let fits = form(&current.route) == form(&former.route);
        (fits || Arc::ptr_eq(&current.service, &former.service)).then_some(current)
    }

    pub(crate) fn local_target(&self, task: TaskId, port: u16) -> Option<Arc<Target>> {
        self.local.get(&(task, port)).cloned()
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &Arc<Target>> {
        self.targets.values()
    }

    pub(crate) fn sweep(&self, now: Instant) {
        self.targets.values().for_each(|target| target.sweep(now));
    }
}

/// The counters of the services and tasks in the table, and of those that have left it lately.
#[derive(Default)]
pub(crate) struct Meters {
    services: HashMap<ServiceId, Kept<ServiceState>>,
    tasks: HashMap<(ServiceId, TaskId), Kept<Meter>>,
    /// The services of the present table.
    names: HashMap<ServiceId, String>,
}

#[derive(Default)]
struct Kept<T> {
    value: Arc<T>,
    /// `None` while the table has the service or the task.
    left: Option<Instant>,
}

impl<T> Kept<T> {
    fn is_kept(&self, now: Instant) -> bool {
        self.left
            .is_none_or(|left| now - left < limits::COUNTERS_KEPT)
    }
}

impl Meters {
    fn service(&mut self, service: ServiceId) -> Arc<ServiceState> {
        Arc::clone(&self.services.entry(service).or_default().value)
    }

    fn task(&mut self, service: ServiceId, task: TaskId) -> Arc<Meter> {
        Arc::clone(&self.tasks.entry((service, task)).or_default().value)
    }

    fn note_table(&mut self, services: &[Service], now: Instant) {
        self.forget_old(now);
        let of_services = self.services.values_mut().map(|kept| &mut kept.left);
        for left in of_services.chain(self.tasks.values_mut().map(|kept| &mut kept.left)) {
            left.get_or_insert(now);
        }

        self.names.clear();
        for service in services {
            self.names.insert(service.id, service.name.clone());
            self.services.entry(service.id).or_default().left = None;
            for task in &service.tasks {
                self.tasks.entry((service.id, task.id)).or_default().left = None;
            }
        }
    }

    fn forget_old(&mut self, now: Instant) {
        self.services.retain(|_, kept| kept.is_kept(now));
        self.tasks.retain(|_, kept| kept.is_kept(now));
    }

    /// Tasks that never had a request are left out, because most nodes send none to most tasks.
    pub(crate) fn read(&mut self, now: Instant) -> BTreeMap<ServiceId, ServiceCounts> {
        self.forget_old(now);
        let mut services: BTreeMap<_, ServiceCounts> = BTreeMap::new();
        for (id, kept) in &self.services {
            let service = services.entry(*id).or_default();
            service.name = self.names.get(id).cloned().unwrap_or_default();
            service.clients = kept.value.meter.read(now);
        }

        for ((service, task), kept) in &self.tasks {
            let counts = kept.value.read(now);
            if counts != Default::default() {
                services
                    .entry(*service)
                    .or_default()
                    .tasks
                    .insert(*task, counts);
            }
        }
        services
    }
}
