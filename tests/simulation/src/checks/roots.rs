//! Each node trusts the root of every other node's certificate, and a settled cluster has one root.

use std::sync::Arc;

use shoal_kit::identity::{Credentials, Issuer};
use shoal_manager_core::store::Store;

use super::Violation;
use crate::host::Host;

const BEGIN: &str = "-----BEGIN";

fn trusted(credentials: &Credentials) -> Vec<Issuer> {
    let pem = &credentials.material.trust_pem;
    let roots = pem.match_indices(BEGIN).map(|(start, _)| &pem[start..]);
    roots.filter_map(|root| Issuer::of(root).ok()).collect()
}

/// Checks that no rotation separates two running nodes, not even for a moment.
pub(crate) fn check_mutual_trust(hosts: &[Host]) -> Result<(), Violation> {
    let nodes: Vec<(&Host, Arc<Credentials>)> = hosts
        .iter()
        .filter_map(|host| Some((host, host.credentials()?)))
        .collect();
    for (host, own) in &nodes {
        for (other, theirs) in &nodes {
            if theirs.issuer != own.issuer && !trusted(own).contains(&theirs.issuer) {
                let text = format!(
                    "{} does not trust the certificate of {}",
                    host.name(),
                    other.name()
                );
                return Err(Violation::new("roots", text));
            }
        }
    }
    Ok(())
}

/// Checks that a node trusts only the signing root, and has its certificate from that root.
pub(crate) fn check_root(host: &Host, store: &Store) -> Result<(), String> {
    let ca = &store.cluster().ok_or("there is no cluster")?.root_ca;
    if ca.rotation.is_some() {
        return Err("the rotation of the root does not end".to_owned());
    }

    let has_root = host.credentials().is_some_and(|own| {
        own.material.trust_pem == ca.certificate_pem && trusted(&own).contains(&own.issuer)
    });
    has_root
        .then_some(())
        .ok_or_else(|| format!("{} still has a former root", host.name()))
}
