//! The writes of the leader's loop for certificates, and `shoal route retry`.

use shoal_proto::error::Failure;
use shoal_proto::id::CertificateId;
use shoal_proto::network::route::parse_host;
use shoal_proto::object::Cluster;
use shoal_proto::object::certificate::{Certificate, CertificateRequest, RouteKeys};
use shoal_proto::time::Timestamp;

use crate::network::certificates::{is_obsolete, retry};
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

pub(super) fn plan(
    store: &Store,
    request: &CertificateRequest,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    Ok(match request {
        CertificateRequest::StoreKeys(keys) => vec![store_keys(store, keys)?],
        CertificateRequest::Store(record) if record.meta.version == 0 => {
            vec![Change::create(Certificate::clone(record))]
        }
        CertificateRequest::Store(record) => vec![Change::update(Certificate::clone(record))],
        CertificateRequest::Remove(host) => {
            // A route may have come back since the loop looked.
            let record = store.certificate(host);
            let obsolete = record.filter(|record| is_obsolete(store, record, now));
            let key = ObjectKey::Certificate(CertificateId::of(host));
            Vec::from_iter(obsolete.map(|_| Change::delete(key)))
        }
        CertificateRequest::Retry(host) => {
            let host = parse_host(host).map_err(Failure::invalid)?;
            Vec::from_iter(retry(store, &host, now)?.into_iter().map(Change::update))
        }
    })
}

/// Nodes and browsers trust the first hop certificate and the first CA, so a late write must not replace them.
fn store_keys(store: &Store, keys: &RouteKeys) -> Result<Change, Failure> {
    let cluster = store.cluster().map(|cluster| Cluster::clone(cluster));
    let mut cluster =
        cluster.ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))?;

    let old = cluster.route_keys;
    let new = keys.clone();
    cluster.route_keys = RouteKeys {
        hop: old.hop.or(new.hop),
        local_ca: old.local_ca.or(new.local_ca),
        account: new.account.or(old.account),
    };
    Ok(Change::update(cluster))
}
