//! Global services for the phase without a majority, so that every node has a task for each rule of a boot.

use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::spec::{
    FileTarget, NetworkAttachmentSpec, RestartCondition, RestartPolicy, SecretReference,
    SecretSpec, SecretStorage, ServiceMode, ServiceSpec,
};

use super::{NETWORK, databases, update_cluster};

/// The content of the site's secret.
pub(crate) const SECRET: &[u8] = b"the password of the site";
const SECRET_NAME: &str = "password";

pub(crate) const PLAIN: &str = "site";
/// Needs the secret. It stays for the rest of the run, in which roles change.
const KEYED: &str = "site-keyed";
/// Has `--boot-alone=false`.
const MANUAL: &str = "site-manual";
/// Has the restart condition `none`.
const ONCE: &str = "site-once";

pub(crate) fn configure(
    store: &Store,
    boots_alone: bool,
    secrets: Option<SecretStorage>,
) -> Vec<ControlRequest> {
    Vec::from_iter(store.cluster().map(|cluster| {
        let mut spec = cluster.spec.clone();
        spec.boots_alone = Some(boots_alone);
        spec.secret_storage = secrets;
        update_cluster(cluster, spec)
    }))
}

/// Returns the next requests that create missing objects; none once all exist.
pub(crate) fn create(store: &Store) -> Vec<ControlRequest> {
    let Some(secret) = store.secrets().find(|one| one.spec.name == SECRET_NAME) else {
        return vec![ControlRequest::CreateSecret(SecretSpec {
            name: SECRET_NAME.to_owned(),
            data: SECRET.to_vec(),
            ..SecretSpec::default()
        })];
    };

    let [plain, mut keyed, mut manual, mut once] =
        [PLAIN, KEYED, MANUAL, ONCE].map(|name| spec(store, name));
    Arc::make_mut(&mut keyed.task).container.secrets = vec![SecretReference {
        id: secret.id,
        name: SECRET_NAME.to_owned(),
        target: FileTarget {
            name: SECRET_NAME.to_owned(),
            ..FileTarget::default()
        },
    }];
    manual.needs_manager_to_boot = true;
    Arc::make_mut(&mut once.task).restart = Some(RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    });

    let specs = [plain, keyed, manual, once].into_iter();
    let missing = specs.filter(|spec| store.service_by_name(&spec.name).is_none());
    missing
        .map(|spec| ControlRequest::CreateService(Box::new(spec)))
        .collect()
}

/// Returns the requests that remove the services which the later phases do not need.
pub(crate) fn remove(store: &Store) -> Vec<ControlRequest> {
    let services = [MANUAL, ONCE]
        .into_iter()
        .filter_map(|name| store.service_by_name(name));
    let present = services.filter(|one| !one.pending_delete);
    present
        .map(|one| ControlRequest::RemoveService(one.id))
        .collect()
}

fn spec(store: &Store, name: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        mode: ServiceMode::Global,
        volume_affinity: None,
        ..databases::spec(name, &[])
    };
    let network = store.network_by_name(NETWORK);
    Arc::make_mut(&mut spec.task).networks =
        Vec::from_iter(network.map(|network| NetworkAttachmentSpec {
            target: network.id,
            ..NetworkAttachmentSpec::default()
        }));
    spec
}
