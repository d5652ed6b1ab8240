//! Clients that use a cluster through its managers, and record what they were told.

pub(crate) mod data;
mod databases;
pub(crate) mod duties;
mod encryption;
mod jobs;
pub(crate) mod misfits;
mod rollouts;
pub(crate) mod site;
mod stacks;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::ObjectKey;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::{Cluster, Config, Node, Service, UpdateState};
use shoal_proto::spec::{
    Availability, ClusterSpec, ConfigSpec, ContainerSpec, FailureAction, NetworkAttachmentSpec,
    NetworkSpec, PortConfig, SecretSpec, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig,
    UpdateOrder, VolumeAffinity,
};
use tokio_util::sync::CancellationToken;

use crate::checks::Violation;
use crate::containers::Fate;
use crate::history::{History, VALUE, value_of};
use crate::world::World;

/// Number of registers that the clients read and write: one for each manager of the largest cluster.
const REGISTERS: u64 = 5;
/// Name of the network that some of the services use.
const NETWORK: &str = "net";
/// Time after which a client gives up. A suspended manager does not answer.
const GIVE_UP: Duration = Duration::from_secs(3);

/// Images by the behaviour of their containers, see [`Fate`].
const IMAGES: [&str; 8] = [
    "web:1",
    "web:2",
    "web:3",
    "slow:1",
    "crash:1",
    "broken:1",
    "missing:1",
    "job:1",
];

/// What the clients share.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    world: World,
    history: Arc<Mutex<History>>,
    has_removed_database: Arc<AtomicBool>,
}

fn labels(name: &str, value: u64) -> std::collections::BTreeMap<String, String> {
    [(name.to_owned(), value.to_string())].into()
}

impl Workload {
    pub(crate) fn new(world: World) -> Self {
        Self {
            world,
            history: Arc::default(),
            has_removed_database: Arc::default(),
        }
    }

    /// Number of answered reads and writes.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.history.lock().counts()
    }

    pub(crate) fn has_removed_database(&self) -> bool {
        self.has_removed_database.load(Ordering::Relaxed)
    }

    pub(crate) fn forget_writes(&self) {
        self.history.lock().forget_writes();
    }

    fn judge(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.world.fail(violation);
        }
    }

    /// Creates the registers, the network and the first services.
    pub(crate) async fn prepare(&self, manager: &ManagerHandle) -> Result<(), Failure> {
        for number in 0..REGISTERS {
            let value = self.history.lock().new_value();
            let spec = ConfigSpec {
                name: format!("register-{number}"),
                labels: labels(VALUE, value),
                data: vec![1],
                ..ConfigSpec::default()
            };
            manager.control(ControlRequest::CreateConfig(spec)).await?;
        }

        let network = NetworkSpec {
            name: NETWORK.to_owned(),
            driver: "overlay".to_owned(),
            attachable: true,
            ..NetworkSpec::default()
        };
        let request = ControlRequest::CreateNetwork(Box::new(network));
        manager.control(request).await?;

        for request in databases::create(&manager.local()) {
            manager.control(request).await?;
        }
        let mut random = self.world.random("first services");
        for _ in 0..2 {
            self.create_service(manager, &mut random).await;
        }
        let request = jobs::request(&manager.local(), &mut random);
        let _ = manager.control(request).await;
        let request = stacks::deploy(&mut random);
        let _ = manager.control(request).await;
        Ok(())
    }

    /// Sends requests to any of the managers until `stop` is cancelled.
    pub(crate) async fn run_client(&self, mut random: StdRng, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let pause = Duration::from_secs_f64(random.random_range(0.0..1.0));
            tokio::time::sleep(pause).await;
            let hosts = self.world.hosts().into_iter();
            let Some(host) = hosts
                .filter(|host| host.manager().is_some())
                .choose(&mut random)
            else {
                continue;
            };

            let client = self.clone();
            let mut random = StdRng::from_rng(&mut random);
            let request = host.ask_manager(|manager| async move {
                client.act(&manager, &mut random).await;
                Ok(())
            });
            let _ = tokio::time::timeout(GIVE_UP, request).await;
        }
    }

    async fn act(&self, manager: &ManagerHandle, random: &mut StdRng) {
        match random.random_range(0..30) {
            0..7 => {
                let _ = self.read(manager).await;
            }
            7..14 => self.write(manager, random).await,
            14 => self.create_secret(manager, random).await,
            15 => self.remove_secret(manager, random).await,
            16 => self.create_service(manager, random).await,
            17..20 => self.change_service(manager, random).await,
            20 => self.remove_service(manager, random).await,
            22 => {
                let request = jobs::request(&manager.local(), random);
                let _ = manager.control(request).await;
            }
            23 => {
                let request = match random.random_bool(0.2) {
                    true => encryption::request(&manager.local(), random),
                    false => rollouts::request(&manager.local(), random),
                };
                if let Some(request) = request {
                    let _ = manager.control(request).await;
                }
            }
            24 => {
                let _ = manager.control(stacks::request(random)).await;
            }
            27.. => {
                if let Some(request) = data::request(&manager.local(), random) {
                    let _ = manager.control(request).await;
                }
            }
            25 | 26 => {
                if let Some(request) = databases::request(&manager.local(), random) {
                    let _ = manager.control(request).await;
                }
            }
            _ => self.change_node(manager, random).await,
        }
    }

    /// Reads the store, and writes the register with this number.
    pub(crate) async fn probe(
        &self,
        manager: &ManagerHandle,
        number: usize,
    ) -> Result<(), Failure> {
        let store = self.read(manager).await?;
        let register = store
            .configs()
            .nth(number)
            .ok_or_else(|| Failure::not_found("a register is missing"))?;
        self.write_register(manager, register).await
    }

    async fn read(&self, manager: &ManagerHandle) -> Result<Store, Failure> {
        let began = self.history.lock().moment();
        let store = manager.read().await?;
        let result = self.history.lock().read(began, &store);
        self.judge(result);
        Ok(store)
    }

    /// Writes a register, based on what this manager knows, which may be outdated.
    async fn write(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let store = manager.local();
        let registers = store.configs().filter(|one| value_of(one).is_some());
        if let Some(config) = registers.choose(random) {
            let _ = self.write_register(manager, config).await;
        }
    }

    /// Writes a new value to a register. Fails if another client has changed the register, or if the cluster
    /// cannot answer.
    async fn write_register(
        &self,
        manager: &ManagerHandle,
        config: &Config,
    ) -> Result<(), Failure> {
        let (began, value) = {
            let mut history = self.history.lock();
            (history.moment(), history.new_value())
        };
        let base = config.meta.version;
        let request = ControlRequest::UpdateConfig {
            id: config.id,
            version: base,
            labels: labels(VALUE, value),
        };
        match manager.control(request).await {
            Ok(ControlResponse::Config(after)) => {
                let result = self.history.lock().write(began, base, value, &after);
                self.judge(result);
                Ok(())
            }
            Ok(other) => {
                self.world.fail(format!("unexpected answer: {other:?}"));
                Ok(())
            }
            Err(failure) => {
                if failure.kind == ErrorKind::StaleVersion {
                    self.history.lock().refuse(value);
                }

                Err(failure)
            }
        }
    }

    async fn create_secret(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let spec = SecretSpec {
            name: format!("secret-{}", random.random_range(0..20)),
            data: vec![1],
            ..SecretSpec::default()
        };
        let request = ControlRequest::CreateSecret(spec);
        if let Ok(ControlResponse::Secret(made)) = manager.control(request).await {
            let key = ObjectKey::Secret(made.id);
            self.history.lock().created(key, made.meta.version);
        }
    }

    async fn remove_secret(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let store = manager.local();
        if let Some(secret) = store.secrets().choose(random) {
            let request = ControlRequest::RemoveSecret(secret.id);
            self.remove(manager, ObjectKey::Secret(secret.id), request)
                .await;
        }
    }

    async fn remove(&self, manager: &ManagerHandle, key: ObjectKey, request: ControlRequest) {
        self.history.lock().removing(key);
        if manager.control(request).await.is_ok() {
            self.history.lock().removed(key);
        }
    }

    async fn create_service(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let spec = service(&manager.local(), random);
        let request = ControlRequest::CreateService(Box::new(spec));
        if let Ok(ControlResponse::Service(made, _)) = manager.control(request).await {
            let key = ObjectKey::Service(made.id);
            self.history.lock().created(key, made.meta.version);
        }
    }

    async fn remove_service(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let store = manager.local();
        if let Some(service) = changeable(&store).choose(random) {
            if service.spec.name == databases::DATABASE {
                self.has_removed_database.store(true, Ordering::Relaxed);
            }
            let request = ControlRequest::RemoveService(service.id);
            self.remove(manager, ObjectKey::Service(service.id), request)
                .await;
        }
    }

    /// Scales, updates or rolls back a service.
    async fn change_service(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let store = manager.local();
        let Some(service) = changeable(&store).choose(random) else {
            return;
        };
        let (id, version) = (service.id, service.meta.version);
        let request = match random.random_range(0..5) {
            0 => ControlRequest::RollbackService { id, version },
            1 | 2 => update(service, |spec| {
                let most = if databases::is_database(spec) { 1 } else { 6 };
                if let ServiceMode::Replicated { replicas } = &mut spec.mode {
                    *replicas = random.random_range(0..=most);
                }
                databases::allow_replicas(&store, spec);
            }),
            3 if !service.spec.mode.is_job() && random.random_bool(0.5) => {
                update(service, |spec| match misfits::is_misfit(&spec.task) {
                    true => misfits::mend(spec),
                    false => misfits::make(spec, random),
                })
            }
            _ => {
                let image = IMAGES.choose(random).copied().unwrap_or("web:1");
                update(service, |spec| set_image(spec, image))
            }
        };
        let _ = manager.control(request).await;
    }

    async fn change_node(&self, manager: &ManagerHandle, random: &mut StdRng) {
        let store = manager.local();
        let Some(node) = store.nodes().choose(random) else {
            return;
        };
        let availability = [
            Availability::Active,
            Availability::Active,
            Availability::Drain,
            Availability::Pause,
        ];
        let availability = availability.choose(random).copied().unwrap_or_default();
        let _ = manager.control(make_available(node, availability)).await;
    }

    /// Makes the cluster want a state that it can reach: all nodes are active, all specs fit, and all images work.
    /// A lost node is drained until its writer of shared storage is replaced. Returns the store after these changes.
    pub(crate) async fn ask_for_peace(&self, manager: &ManagerHandle) -> Result<Store, Failure> {
        let store = self.read(manager).await?;
        for node in store.nodes() {
            let wanted = match data::awaits(&store, node) && self.world.host_of(node.id).is_none() {
                true => Availability::Drain,
                false => Availability::Active,
            };
            if node.spec.availability != wanted {
                manager.control(make_available(node, wanted)).await?;
            }
        }

        let services = store
            .services()
            .filter(|one| !duties::is_reserved(&one.spec));
        for service in services.filter(|one| !one.pending_delete) {
            if service.spec.mode.is_job() {
                if let Some(request) = jobs::pacify(&store, service) {
                    manager.control(request).await?;
                }
                continue;
            }

            // A paused update may have left tasks with an image that does not work.
            let is_paused = service.update_status.as_ref().is_some_and(|status| {
                matches!(
                    status.state,
                    UpdateState::Paused | UpdateState::RollbackPaused
                )
            });
            // The node with the required data may be lost for good, and nobody promotes canaries any more.
            let mut wanted = ServiceSpec {
                volume_affinity: service
                    .spec
                    .volume_affinity
                    .filter(|_| databases::is_database(&service.spec))
                    .or(databases::loose_affinity(&service.spec)),
                canaries: None,
                rebalances: false,
                ..service.spec.clone()
            };
            misfits::mend(&mut wanted);
            if is_paused || Fate::of(&service.spec.task.container.image) != Fate::Runs {
                set_image(&mut wanted, &format!("web:{}", store.version()));
            }
            if wanted != service.spec {
                manager
                    .control(update(service, |spec| *spec = wanted))
                    .await?;
            }
        }

        Ok(manager.local())
    }
}

fn changeable(store: &Store) -> impl Iterator<Item = &Arc<Service>> {
    store
        .services()
        .filter(|one| !duties::is_reserved(&one.spec) && !data::is_data_service(&one.spec.name))
}

fn update_cluster(cluster: &Cluster, spec: ClusterSpec) -> ControlRequest {
    ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(spec),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: None,
    }
}

fn set_image(spec: &mut ServiceSpec, image: &str) {
    Arc::make_mut(&mut spec.task).container.image = image.to_owned();
}

fn update(service: &Service, change: impl FnOnce(&mut ServiceSpec)) -> ControlRequest {
    let mut spec = service.spec.clone();
    change(&mut spec);
    ControlRequest::UpdateService {
        id: service.id,
        version: service.meta.version,
        spec: Box::new(spec),
        edit: None,
    }
}

fn make_available(node: &Node, availability: Availability) -> ControlRequest {
    let mut spec = node.spec.clone();
    spec.availability = availability;
    ControlRequest::UpdateNode {
        id: node.id,
        version: node.meta.version,
        spec,
    }
}

/// Returns a random service. Its name and port may be taken.
fn service(store: &Store, random: &mut StdRng) -> ServiceSpec {
    let number: u16 = random.random_range(0..6);
    let config = UpdateConfig {
        parallelism: random.random_range(0..3),
        monitor: Duration::from_secs(random.random_range(0..6)),
        failure_action: *[
            FailureAction::Pause,
            FailureAction::Continue,
            FailureAction::Rollback,
        ]
        .choose(random)
        .unwrap_or(&FailureAction::Pause),
        order: if random.random_bool(0.5) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
        ..UpdateConfig::default()
    };
    let mode = if random.random_bool(0.2) {
        ServiceMode::Global
    } else {
        ServiceMode::Replicated {
            replicas: random.random_range(0..7),
        }
    };
    let network = store
        .network_by_name(NETWORK)
        .filter(|_| random.random_bool(0.7))
        .map(|network| NetworkAttachmentSpec {
            target: network.id,
            ..NetworkAttachmentSpec::default()
        });
    let task = TaskSpec {
        container: ContainerSpec {
            image: IMAGES.choose(random).copied().unwrap_or("web:1").to_owned(),
            ..ContainerSpec::default()
        },
        networks: network.into_iter().collect(),
        ..TaskSpec::default()
    };
    let mut spec = ServiceSpec {
        name: format!("service-{number}"),
        task: Arc::new(task),
        mode,
        rollback: Some(UpdateConfig {
            failure_action: FailureAction::Pause,
            ..config.clone()
        }),
        update: Some(config),
        ..ServiceSpec::default()
    };
    rollouts::add_settings(&mut spec, random);
    if number >= 3 {
        Arc::make_mut(&mut spec.task).container.mounts = vec![databases::mount(databases::SPREAD)];
        spec.volume_affinity = (number == 5).then_some(VolumeAffinity::Required);
        databases::allow_replicas(store, &mut spec);
    }
    if random.random_bool(0.5) {
        spec.endpoint.ports = vec![PortConfig {
            target: 80,
            published: *[0, 8000 + number / 2].choose(random).unwrap_or(&0),
            ..PortConfig::default()
        }];
    }

    spec
}
