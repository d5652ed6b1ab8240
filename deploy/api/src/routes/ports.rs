//! Routes of the published ports that bypass the firewall of this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api_types::PortExemption;
use shoal_proto::error::Failure;
use shoal_proto::spec::Protocol;

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json, no_content};

pub(super) async fn show_exemption(context: Arc<Context>, _request: Request) -> Answer {
    let networks = context.engine.networks();
    let ports = networks.controller().exemption().into_iter();
    let names = ports.map(|(protocol, port)| format!("{port}/{}", protocol.into_str()));
    json(&PortExemption {
        ports: names.collect(),
        rules: networks.controller().exemption_rules(),
    })
}

/// Each parameter `port` names a further exempt port.
pub(super) async fn exempt(context: Arc<Context>, request: Request) -> Answer {
    let mut ports = BTreeSet::new();
    for text in request.query.all("port") {
        let invalid = || {
            Failure::invalid(format!(
                "invalid port {text:?}: expected one such as 80/tcp"
            ))
        };
        ports.insert(parse(&text).ok_or_else(invalid)?);
    }
    let networks = context.engine.networks();
    networks.controller().exempt_ports(ports).await?;
    Ok(no_content())
}

pub(super) async fn end_exemption(context: Arc<Context>, _request: Request) -> Answer {
    let networks = context.engine.networks();
    networks.controller().end_exemption().await?;
    Ok(no_content())
}

fn parse(text: &str) -> Option<(Protocol, u16)> {
    let (port, protocol) = text.split_once('/')?;
    Some((protocol.parse().ok()?, port.parse().ok()?))
}
