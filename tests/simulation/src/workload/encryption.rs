//! An operator who switches the encryption of all networks, and rotates the keys.

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::extension::ENCRYPT_NETWORKS;

/// Returns a change of the settings.
pub(super) fn request(store: &Store, random: &mut StdRng) -> Option<ControlRequest> {
    let cluster = store.cluster()?;
    let mut spec = cluster.spec.clone();
    spec.encryption.covers_all = random.random_bool(0.7);
    let wish = spec.encryption.covers_all.to_string();
    spec.labels.insert(ENCRYPT_NETWORKS.to_owned(), wish);
    spec.encryption.tunnel.key_generation += random.random_range(0..2);
    Some(super::update_cluster(cluster, spec))
}
