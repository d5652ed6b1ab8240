//! Conversions of nodes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_manager_core::report::trouble::{Trouble, hosts};
use shoal_manager_core::store::Store;
use shoal_proto::level::FIRST_LEVEL;
use shoal_proto::object::{Node, NodeDescription};
use shoal_proto::spec::{Availability, NodeRole, NodeSpec};

use super::task::amount_json;
use crate::error::ApiError;
use crate::swarm::model;

pub(crate) fn node_spec(spec: model::NodeSpec) -> Result<NodeSpec, ApiError> {
    Ok(NodeSpec {
        name: spec.name,
        labels: spec.labels,
        role: role(&spec.role)?,
        availability: match spec.availability.as_str() {
            "" => return Err(ApiError::invalid("invalid Availability: \"\"")),
            given => availability(given)?,
        },
    })
}

pub(crate) fn role(text: &str) -> Result<NodeRole, ApiError> {
    let text = text.to_ascii_lowercase();
    text.parse()
        .map_err(|_| ApiError::invalid(format!("invalid Role: {text:?}")))
}

/// Parses an availability. Empty text means `active`.
pub(super) fn availability(text: &str) -> Result<Availability, ApiError> {
    match text.to_ascii_lowercase().as_str() {
        "" => Ok(Availability::Active),
        other => other
            .parse()
            .map_err(|_| ApiError::invalid(format!("invalid Availability: {other:?}"))),
    }
}

/// Converts a node. `manager` is the status of its manager, or `None` for workers.
pub(crate) fn node(
    store: &Store,
    node: &Node,
    manager: Option<model::ManagerStatus>,
) -> model::Node {
    let status = &node.status;
    let told = manager.as_ref().and_then(|manager| manager.level);
    let stored = node.description.as_ref().map(|known| known.level);
    model::Node {
        id: node.id.to_string(),
        meta: (&node.meta).into(),
        spec: model::NodeSpec {
            name: node.spec.name.clone(),
            labels: node.spec.labels.clone(),
            role: node.spec.role.into_str().to_owned(),
            availability: node.spec.availability.into_str().to_owned(),
        },
        description: node
            .description
            .as_ref()
            .map(description)
            .unwrap_or_default(),
        status: model::NodeStatus {
            state: status.state.into_str().to_owned(),
            message: status.message.clone(),
            addr: status.addr.map(|addr| addr.to_string()).unwrap_or_default(),
        },
        manager_status: manager,
        level: told.or(stored).map(|level| level.max(FIRST_LEVEL)),
        problems: hosts::of(store, node)
            .into_iter()
            .filter_map(problem)
            .collect(),
    }
}

fn problem(trouble: Trouble) -> Option<model::NodeProblem> {
    Some(model::NodeProblem {
        kind: trouble.kind.row().node?.to_owned(),
        message: trouble.detail,
        service_id: trouble.service.map(|id| id.to_string()),
    })
}

fn description(description: &NodeDescription) -> model::NodeDescription {
    let plugins = description
        .plugins
        .iter()
        .map(|(kind, name)| model::Plugin {
            kind: kind.clone(),
            name: name.clone(),
        });
    model::NodeDescription {
        hostname: description.hostname.clone(),
        platform: model::Platform {
            architecture: description.platform.architecture.clone(),
            os: description.platform.os.clone(),
        },
        resources: amount_json(&description.resources, Some(&description.named_resources)),
        engine: model::EngineDescription {
            engine_version: description.engine_version.clone(),
            labels: description.engine_labels.clone(),
            plugins: plugins.collect(),
        },
        tls_info: model::TlsInfo {
            trust_root: description.trust_root_pem.clone(),
            cert_issuer_subject: STANDARD.encode(&description.issuer_subject),
            cert_issuer_public_key: STANDARD.encode(&description.issuer_public_key),
        },
    }
}
