//! Placement constraints: `key==value` and `key!=value`.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use shoal_proto::object::Node;
use shoal_proto::spec::Platform;

/// The property of a node that a constraint compares.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Architecture,
    NodeLabel(String),
    EngineLabel(String),
}

/// A parsed constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Constraint {
    text: String,
    key: Key,
    equal: bool,
    value: String,
}

/// The reason why a constraint cannot be parsed. If swarmkit reports the same error, the message is
/// equal to swarmkit's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConstraint {
    /// The text contains neither `==` nor `!=`.
    #[error("constraint expected one operator from ==, !=")]
    Operator,
    /// The left side contains characters that are not allowed in a key.
    #[error("key '{0}' is invalid")]
    Key(String),
    /// The left side is a well-formed key, but no property of a node has this name.
    #[error(
        "key '{0}' is unknown: use node.id, node.hostname, node.ip, node.role, node.platform.os, \
         node.platform.arch, node.labels.<name> or engine.labels.<name>"
    )]
    UnknownKey(String),
    /// The right side is not a valid value for this key.
    #[error("value '{0}' is invalid")]
    Value(String),
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns whether `text` matches swarmkit's pattern `^[a-z_][a-z0-9\-_.]+$`, ignoring case. Also
/// allows `/`, which labels with reverse domain names contain.
fn is_key(text: &str) -> bool {
    let mut bytes = text.bytes();
    let starts_well = bytes
        .next()
        .is_some_and(|b| b.is_ascii_alphabetic() || b == b'_');
    starts_well
        && text.len() > 1
        && bytes.all(|b| b.is_ascii_alphanumeric() || b"-_./".contains(&b))
}

/// Returns whether `text` matches swarmkit's pattern for values. The pattern allows the special
/// characters of regular expressions, but they are compared literally.
fn is_value(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|c| {
            c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || ":-_.*()?+[]\\^$|/".contains(c)
        })
}

/// Returns the name of the label that follows `prefix`. Names of labels are case-sensitive, their prefixes are not.
pub(crate) fn label_after<'a>(prefix: &str, text: &'a str) -> Option<&'a str> {
    let (start, name) = text.split_at_checked(prefix.len())?;
    (start.eq_ignore_ascii_case(prefix) && !name.is_empty()).then_some(name)
}

fn parse_key(text: &str) -> Result<Key, InvalidConstraint> {
    if !is_key(text) {
        return Err(InvalidConstraint::Key(text.to_owned()));
    }

    let lower = text.to_ascii_lowercase();
    let label = |prefix| label_after(prefix, text).map(str::to_owned);
    Ok(match lower.as_str() {
        "node.id" => Key::Id,
        "node.hostname" => Key::Hostname,
        "node.ip" => Key::Ip,
        "node.role" => Key::Role,
        "node.platform.os" => Key::Os,
        "node.platform.arch" => Key::Architecture,
        _ => match (label("node.labels."), label("engine.labels.")) {
            (Some(name), _) => Key::NodeLabel(name),
            (None, Some(name)) => Key::EngineLabel(name),
            (None, None) => return Err(InvalidConstraint::UnknownKey(text.to_owned())),
        },
    })
}

impl Constraint {
    pub fn parse(text: &str) -> Result<Self, InvalidConstraint> {
        let split = |operator: &str| {
            text.split_once(operator)
                .map(|(key, value)| (key.trim(), value.trim()))
        };
        let (key, equal, value) = match (split("=="), split("!=")) {
            (Some((key, value)), _) => (key, true, value),
            (None, Some((key, value))) => (key, false, value),
            (None, None) => return Err(InvalidConstraint::Operator),
        };
        let key = parse_key(key)?;
        if !is_value(value) {
            return Err(InvalidConstraint::Value(value.to_owned()));
        }
        if key == Key::Ip && value.parse::<IpAddr>().is_err() && value.parse::<IpNet>().is_err() {
            return Err(InvalidConstraint::Value(value.to_owned()));
        }

        let value = if key == Key::Architecture {
            normal_architecture(value)
        } else {
            value.to_owned()
        };
        Ok(Self {
            text: text.trim().to_owned(),
            key,
            equal,
            value,
        })
    }

    /// Returns whether the node satisfies the constraint. A missing label counts as an empty one.
    pub fn matches(&self, node: &Node) -> bool {
        let description = node.description.as_ref();
        let same = |text: &str| text.eq_ignore_ascii_case(&self.value);
        let label = |labels: Option<&shoal_proto::spec::Labels>, name: &str| {
            same(
                labels
                    .and_then(|labels| labels.get(name))
                    .map_or("", String::as_str),
            )
        };
        let holds = match &self.key {
            Key::Id => same(&node.id.to_string()),
            Key::Hostname => same(description.map_or("", |d| &d.hostname)),
            Key::Ip => self.matches_address(node.status.addr),
            Key::Role => same(node.certificate_role.into_str()),
            Key::Os => same(description.map_or("", |d| &d.platform.os)),
            Key::Architecture => same(&normal_architecture(
                description.map_or("", |d| &d.platform.architecture),
            )),
            Key::NodeLabel(name) => label(Some(&node.spec.labels), name),
            Key::EngineLabel(name) => label(description.map(|d| &d.engine_labels), name),
        };
        holds == self.equal
    }

    fn matches_address(&self, addr: Option<IpAddr>) -> bool {
        let Some(addr) = addr else { return false };
        match (self.value.parse::<IpAddr>(), self.value.parse::<IpNet>()) {
            (Ok(wanted), _) => wanted == addr,
            (_, Ok(net)) => net.contains(&addr),
            _ => false,
        }
    }
}

fn normal_architecture(architecture: &str) -> String {
    Platform {
        architecture: architecture.to_owned(),
        os: String::new(),
    }
    .normalized()
    .architecture
}

/// Parses the constraints of a spec. The store may contain a constraint that only a later version
/// of Shoal can parse; callers then treat the spec as one that matches no node.
pub fn parse_all(texts: &[String]) -> Result<Vec<Constraint>, InvalidConstraint> {
    texts.iter().map(|text| Constraint::parse(text)).collect()
}

/// Returns whether the node satisfies all constraints of a spec.
pub fn all_match(texts: &[String], node: &Node) -> bool {
    texts
        .iter()
        .all(|text| Constraint::parse(text).is_ok_and(|constraint| constraint.matches(node)))
}

/// Returns whether the image is available for the node's platform. An empty list allows every
/// platform. Otherwise, a node that has not reported its platform yet is not suitable.
pub fn platform_fits(platforms: &[Platform], node: &Node) -> bool {
    if platforms.is_empty() {
        return true;
    }

    let Some(description) = &node.description else {
        return false;
    };
    let have = description.platform.normalized();
    platforms.iter().map(Platform::normalized).any(|wanted| {
        (wanted.architecture.is_empty() || wanted.architecture == have.architecture)
            && (wanted.os.is_empty() || wanted.os == have.os)
    })
}

/// Returns the platforms of an image for a message. Indexes list attestations under the platform `unknown`.
pub(crate) fn platform_names(platforms: &[Platform]) -> String {
    let real = platforms.iter().filter(|platform| platform.os != "unknown");
    let names = real
        .map(Platform::normalized)
        .map(|one| format!("{}/{}", one.os, one.architecture));
    Vec::from_iter(names.collect::<std::collections::BTreeSet<_>>()).join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::id::NodeId;
    use shoal_proto::object::{NodeDescription, NodeStatus};
    use shoal_proto::spec::{NodeRole, NodeSpec};

    fn node() -> Node {
        Node {
            id: NodeId::from_bits(7),
            spec: NodeSpec {
                labels: [("zone".into(), "A".into())].into(),
                ..NodeSpec::default()
            },
            description: Some(NodeDescription {
                hostname: "Web-1".into(),
                platform: Platform {
                    architecture: "x86_64".into(),
                    os: "linux".into(),
                },
                engine_labels: [("com.example/disk".into(), "ssd".into())].into(),
                ..NodeDescription::default()
            }),
            status: NodeStatus {
                addr: Some("10.1.2.3".parse().unwrap()),
                ..NodeStatus::default()
            },
            certificate_role: NodeRole::Manager,
            ..Node::default()
        }
    }

    fn holds(text: &str) -> bool {
        Constraint::parse(text).unwrap().matches(&node())
    }

    #[test]
    fn every_key_can_be_matched() {
        for text in [
            "node.id == 0000000000000000000000007",
            "node.hostname==WEB-1",
            "node.ip==10.1.2.3",
            "node.ip == 10.1.0.0/16",
            "node.ip != 10.2.0.0/16",
            "node.role==manager",
            "node.role != worker",
            "node.platform.os==Linux",
            "node.platform.arch==amd64",
            "node.platform.arch==x86_64",
            "node.platform.arch!=arm64",
            "node.labels.zone==a",
            "NODE.LABELS.zone==a",
            "node.labels.rack!=a",
            "engine.labels.com.example/disk==SSD",
        ] {
            assert!(holds(text), "{text}");
        }

        for text in [
            "node.hostname!=web-1",
            "node.labels.rack==a",
            "node.labels.ZONE==a",
            "node.ip==10.1.2.4",
        ] {
            assert!(!holds(text), "{text}");
        }
    }

    #[test]
    fn a_node_that_said_nothing_matches_only_what_is_not() {
        let silent = Node::default();
        assert!(
            !Constraint::parse("node.hostname==web")
                .unwrap()
                .matches(&silent)
        );
        assert!(
            Constraint::parse("node.hostname!=web")
                .unwrap()
                .matches(&silent)
        );
        assert!(
            !Constraint::parse("node.ip==10.0.0.1")
                .unwrap()
                .matches(&silent)
        );
    }

    #[test]
    fn what_is_no_constraint_is_refused_in_swarms_words() {
        let message = |text: &str| Constraint::parse(text).unwrap_err().to_string();
        assert_eq!(
            message("node.role=manager"),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(message(""), "constraint expected one operator from ==, !=");
        assert_eq!(message("1node==x"), "key '1node' is invalid");
        assert_eq!(
            message("node.role!==manager"),
            "key 'node.role!' is invalid"
        );
        assert_eq!(message("node.role=="), "value '' is invalid");
        assert_eq!(message("node.role==\u{e4}"), "value '\u{e4}' is invalid");
        assert_eq!(
            message("node.ip==10.0.0.0/40"),
            "value '10.0.0.0/40' is invalid"
        );
        assert!(message("node.colour==red").starts_with("key 'node.colour' is unknown"));
        assert!(message("node.labels.==red").starts_with("key 'node.labels.' is unknown"));
    }

    #[test]
    fn platforms_are_compared_in_one_spelling() {
        let platform = |architecture: &str, os: &str| Platform {
            architecture: architecture.into(),
            os: os.into(),
        };
        assert!(platform_fits(&[], &Node::default()));
        assert!(platform_fits(&[platform("amd64", "linux")], &node()));
        assert!(platform_fits(
            &[platform("arm64", "linux"), platform("", "linux")],
            &node()
        ));
        assert!(!platform_fits(&[platform("arm64", "linux")], &node()));
        assert!(!platform_fits(
            &[platform("amd64", "linux")],
            &Node::default()
        ));
    }
}
