//! A cluster for the tests of rights. It has a user of each role, whose name and digest are the name of the role.
//! The deployer has the stack `shop`, and the hosts `shop.test` and `*.eu.shop.test`.

use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Change;
use shoal_proto::id::{ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, VolumeId};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{
    Cluster, Config, Network, Secret, Service, Task, Usage, User, UserRole, UserSpec, Volume,
};
use shoal_proto::spec::{Labels, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::Caller;
use super::ownership::SHARED_LABEL;

/// Each of these numbers is the id of a service, a task, a network, a secret and a config, named `STACK_one`.
pub(crate) const SHOP: u128 = 1;
pub(crate) const BLOG: u128 = 2;
/// The objects of the stack `shop_eu`, which are shared with `shop`.
pub(crate) const SHARED: u128 = 3;

pub(crate) const VALID_SECONDS: u32 = 3600;

fn user(role: UserRole) -> User {
    let stack = (role == UserRole::Deployer).then(|| "shop".to_owned());
    let hosts = stack.iter().flat_map(|_| ["shop.test", "*.eu.shop.test"]);
    User {
        spec: UserSpec {
            name: role.into_str().to_owned(),
            role,
            hosts: hosts.map(str::to_owned).collect(),
            stacks: stack.into_iter().collect(),
        },
        certificate_digest: role.into_str().to_owned(),
        sessions: Vec::new(),
        created_at: Timestamp::ZERO,
        expires_at: Timestamp::from_seconds(VALID_SECONDS.into()),
    }
}

/// Returns the viewer, the deployer and the admin.
pub(crate) fn callers() -> [Caller; 3] {
    UserRole::ALL.map(|role| Caller::User(Arc::new(user(role))))
}

pub(crate) fn member_of(stack: &str) -> Labels {
    [(NAMESPACE_LABEL.to_owned(), stack.to_owned())].into()
}

pub(crate) fn spec_in(stack: &str) -> ServiceSpec {
    ServiceSpec {
        name: format!("{stack}_one"),
        labels: member_of(stack),
        ..ServiceSpec::default()
    }
}

/// Returns the default value after a change.
pub(crate) fn with<T: Default>(change: impl FnOnce(&mut T)) -> T {
    let mut value = T::default();
    change(&mut value);
    value
}

pub(crate) fn apply(store: &mut Store, changes: &[Change]) {
    store
        .apply(store.version() + 1, Timestamp::ZERO, changes)
        .expect("the changes fit");
}

/// Adds a volume of the service `STACK_one`, on a node of its own.
pub(crate) fn add_volume(store: &mut Store, name: &str, stack: &str) -> VolumeId {
    let bits = store.volumes().len() as u128 + 1;
    let id = VolumeId::from_bits(bits);
    let mut volume = Volume {
        id,
        name: name.to_owned(),
        node: NodeId::from_bits(bits),
        node_name: format!("w{bits}").into(),
        stack: name.starts_with(stack).then(|| stack.to_owned()),
        ..Volume::default()
    };
    volume.set_usage(&spec_in(stack).name.into(), 1, Some(Usage::Using));
    apply(store, &[Change::put(volume)]);
    id
}

fn members(bits: u128, stack: &str) -> [Change; 5] {
    let ServiceSpec {
        name, mut labels, ..
    } = spec_in(stack);
    if bits == SHARED {
        labels.insert(SHARED_LABEL.to_owned(), "wiki, shop".to_owned());
    }
    [
        Change::put(with(|network: &mut Network| {
            network.id = NetworkId::from_bits(bits);
            network.spec.name = name.clone();
            network.spec.labels = labels.clone();
        })),
        Change::put(with(|secret: &mut Secret| {
            secret.id = SecretId::from_bits(bits);
            secret.spec.name = name.clone();
            secret.spec.labels = labels.clone();
        })),
        Change::put(with(|config: &mut Config| {
            config.id = ConfigId::from_bits(bits);
            config.spec.name = name.clone();
            config.spec.labels = labels.clone();
        })),
        Change::put(Service {
            id: ServiceId::from_bits(bits),
            spec: spec_in(stack),
            ..Service::default()
        }),
        Change::put(Task {
            id: TaskId::from_bits(bits),
            service_id: ServiceId::from_bits(bits),
            slot: 1,
            ..Task::default()
        }),
    ]
}

pub(crate) fn store() -> Store {
    let mut store = Store::new();
    let cluster = Cluster {
        users: UserRole::ALL.map(user).into(),
        ..Cluster::default()
    };
    apply(&mut store, &[Change::put(cluster)]);
    for (bits, stack) in [(SHOP, "shop"), (BLOG, "blog"), (SHARED, "shop_eu")] {
        apply(&mut store, &members(bits, stack));
    }
    store
}
