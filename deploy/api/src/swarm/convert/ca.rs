//! Conversions of the cluster's certificate authority.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_kit::identity::Issuer;
use shoal_manager::ca::CaConfig;
use shoal_proto::object::{ExternalCa, RootCa};
use shoal_proto::spec::ClusterSpec;

use crate::error::ApiError;
use crate::swarm::model;

const PROTOCOL: &str = "cfssl";

/// Converts the wishes for the root. `base` has the present settings.
pub(crate) fn ca_config(ca: &model::CaConfig, base: &ClusterSpec) -> Result<CaConfig, ApiError> {
    Ok(CaConfig {
        certificate_pem: ca.signing_ca_cert.clone(),
        key_pem: ca.signing_ca_key.clone(),
        external_cas: ca
            .external_cas
            .iter()
            .map(external_ca)
            .collect::<Result<_, _>>()?,
        // A change of the counter asks for a new root. Clients that omit the counter send 0.
        rotates: ![0, base.force_rotate].contains(&ca.force_rotate),
    })
}

fn external_ca(given: &model::ExternalCa) -> Result<(ExternalCa, String), ApiError> {
    if !given.protocol.is_empty() && !given.protocol.eq_ignore_ascii_case(PROTOCOL) {
        return Err(ApiError::invalid(format!(
            "invalid protocol {:?} in CAConfig.ExternalCAs: expected {PROTOCOL}",
            given.protocol
        )));
    }

    let server = ExternalCa {
        url: given.url.clone(),
        options: given.options.clone(),
    };
    Ok((server, given.ca_cert.clone()))
}

/// Returns the servers of the root that remains after a rotation.
pub(super) fn external_cas_json(ca: &RootCa) -> Vec<model::ExternalCa> {
    let root = ca.target();
    let shown = |server: &ExternalCa| model::ExternalCa {
        protocol: PROTOCOL.to_owned(),
        url: server.url.clone(),
        options: server.options.clone(),
        ca_cert: root.certificate_pem.clone(),
    };
    root.external_cas.iter().map(shown).collect()
}

/// As in Swarm, the issuer is the wanted one. Docker's command line compares it with that of each node.
pub(super) fn tls_info(ca: &RootCa) -> model::TlsInfo {
    // Each root was parsed before it was stored.
    let issuer = Issuer::of(&ca.target().certificate_pem).unwrap_or_default();
    model::TlsInfo {
        trust_root: ca.certificate_pem.clone(),
        cert_issuer_subject: STANDARD.encode(issuer.subject),
        cert_issuer_public_key: STANDARD.encode(issuer.public_key),
    }
}
