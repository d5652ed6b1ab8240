//! `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, where both ports may be ranges.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::mapping;
use crate::node::{Node, Value};

pub(crate) fn ports(text: &str, origin: &Node) -> Result<Node, String> {
    let (rest, targets) = text.rsplit_once(':').unwrap_or(("", text));
    let (host_ip, sources) = rest.rsplit_once(':').unwrap_or(("", rest));
    let (targets, named_protocol) = targets.split_once('/').unwrap_or((targets, ""));

    // Each port of a range repeats these texts, so they must be known to be short.
    if !host_ip.is_empty() {
        address(host_ip)?;
    }
    if !named_protocol.is_empty() {
        protocol(named_protocol)?;
    }

    let targets: Vec<String> = range(targets)?.map(|port| port.to_string()).collect();
    let sources = if sources.is_empty() || targets.len() == 1 {
        vec![sources.to_owned(); targets.len()]
    } else {
        range(sources)?.map(|port| port.to_string()).collect()
    };
    if sources.len() != targets.len() {
        return Err(format!("the two ranges in {text:?} differ in length"));
    }

    // Compose sorts the ports of a range as texts.
    let mut pairs: Vec<(String, String)> = targets.into_iter().zip(sources).collect();
    pairs.sort();
    let mut items = Vec::new();
    for (target, source) in &pairs {
        let entries = [
            ("host_ip", host_ip),
            ("published", source),
            ("target", target),
            ("protocol", named_protocol),
        ];
        items.push(mapping(origin, &entries));
    }
    Ok(Value::List(items).into())
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(format!(
            "expected a port up to 65535 or a range of ports, not {text:?}"
        )),
    }
}

pub(crate) fn published(text: &str) -> Result<String, String> {
    Ok(match range(text)?.into_inner() {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    })
}

pub(crate) fn address(text: &str) -> Result<String, String> {
    let inner = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    match inner.parse::<IpAddr>() {
        Ok(_) => Ok(inner.to_owned()),
        Err(_) => Err(format!("expected an IP address, not {text:?}")),
    }
}

pub(crate) fn protocol(text: &str) -> Result<String, String> {
    let protocol = text.to_ascii_lowercase();
    match protocol.as_str() {
        "tcp" | "udp" | "sctp" => Ok(protocol),
        _ => Err(format!("expected tcp, udp or sctp, not {text:?}")),
    }
}
