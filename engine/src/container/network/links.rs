//! Container links (`--link`): a container reaches another container under an alias. On the default
//! bridge, the other container's address is also available in environment variables.
//!
//! ## Design notes
//! User-defined networks have a DNS server. There a link is an additional name that only the
//! linking container can resolve, and the server looks up the target at each query. The default
//! bridge has no DNS server. There a link is a line in the hosts file, which is rewritten when the
//! target restarts, and a set of environment variables, which keep their values from the
//! container's start. Both kinds of links work as in dockerd.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::error::{ErrorKind, Failure};

use super::{files, ports};
use crate::container::instance::Container;
use crate::container::record::Record;
use crate::engine::Inner;
use shoal_model::HostConfig;

/// The default bridge network, which has no DNS server.
const DEFAULT: &str = "bridge";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Link {
    target: String,
    alias: String,
}

/// Parses a link of the form `container[:alias]`. The container's name may start with a slash. Of
/// an alias like `/web/db`, as `inspect` shows it, only the last part is used.
fn parse(text: &str) -> Result<Link, Failure> {
    let (target, alias) = text.split_once(':').unwrap_or((text, text));
    let target = target.trim_start_matches('/');
    let alias = alias.rsplit('/').next().unwrap_or_default();
    if target.is_empty() || alias.is_empty() || alias.contains(':') {
        return Err(Failure::invalid(format!("bad format for links: {text}")));
    }
    Ok(Link {
        target: target.to_owned(),
        alias: alias.to_owned(),
    })
}

fn parse_all(list: Option<&Vec<String>>) -> Result<Vec<Link>, Failure> {
    list.into_iter().flatten().map(|text| parse(text)).collect()
}

fn is_default(mode: &str) -> bool {
    matches!(mode, "" | "default" | DEFAULT)
}

/// Checks the links of a new container, and returns the ids of their targets by alias. On a network with a DNS server,
/// a link has no id: its target may come later, or be an alias.
pub(crate) fn resolve(
    inner: &Inner,
    host: &HostConfig,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut ids = BTreeMap::new();
    let links = parse_all(host.links.as_ref())?;
    for link in links.iter().filter(|_| is_default(&host.network_mode)) {
        let target = inner.containers.find(&link.target).map_err(|failure| {
            // Do not return "not found" here, because clients take it to mean that the image is
            // missing.
            Failure::invalid(format!(
                "could not get container for {}: {}",
                link.target, failure.message
            ))
        })?;
        ids.entry(link.alias.clone())
            .or_insert_with(|| target.id.clone());
    }

    Ok(ids)
}

/// Checks the links of one endpoint.
pub(crate) fn check_endpoint(links: Option<&Vec<String>>) -> Result<(), Failure> {
    parse_all(links).map(|_| ())
}

/// Returns the aliases that only this container can resolve on user-defined networks, with the name
/// of each target.
pub(crate) fn names(record: &Record) -> BTreeMap<String, String> {
    let of_host = (!is_default(&record.host_config.network_mode))
        .then_some(record.host_config.links.as_ref())
        .flatten();
    let of_endpoints = record
        .networks
        .iter()
        .filter(|(name, _)| *name != DEFAULT)
        .map(|(_, one)| one.links.as_ref());

    // Links were validated when the container was created or connected, so parsing them cannot fail
    // here.
    let all = std::iter::once(of_host)
        .chain(of_endpoints)
        .flat_map(|list| parse_all(list).unwrap_or_default());

    all.map(|link| {
        (
            link.alias.to_ascii_lowercase(),
            link.target.to_ascii_lowercase(),
        )
    })
    .collect()
}

/// Removes a link, named `container/alias`, of a container on the default bridge. The environment
/// variables of a running process stay.
///
/// # Errors
/// The link does not exist. The message is dockerd's.
pub(crate) async fn remove(inner: &Arc<Inner>, name: &str) -> Result<(), Failure> {
    let missing = || Failure::not_found(format!("No such container: {name}"));
    let Some((parent, alias)) = name.trim_start_matches('/').rsplit_once('/') else {
        inner.containers.find(name)?;
        let text = "Conflict, cannot remove the default link name of the container";
        return Err(Failure::new(ErrorKind::Internal, text));
    };

    let parent = inner.containers.find(parent).map_err(|_| missing())?;
    let _turn = parent.operation.lock().await;
    {
        let mut record = parent.record();
        let host = &mut record.host_config;
        let links = host
            .links
            .as_mut()
            .filter(|_| is_default(&host.network_mode))
            .ok_or_else(missing)?;
        let before = links.len();
        links.retain(|text| !parse(text).is_ok_and(|link| link.alias == alias));
        if links.len() == before {
            return Err(missing());
        }
        if links.is_empty() {
            host.links = None;
        }
    }

    parent.store().await;
    if parent.phase().has_process() {
        files::rewrite_hosts(inner, &parent);
    }
    Ok(())
}

/// Lets the links to a container follow its new name.
pub(crate) async fn rename(inner: &Arc<Inner>, old: &str, new: &str) {
    for container in inner.containers.all() {
        let is_changed = {
            let mut record = container.record();
            let links = record.host_config.links.iter_mut().flatten();
            links.fold(false, |is_changed, text| match parse(text) {
                Ok(link) if link.target == old => {
                    *text = format!("{new}:{}", link.alias);
                    true
                }
                _ => is_changed,
            })
        };
        if is_changed {
            container.store().await;
        }
    }
}

/// Returns links in the form that `inspect` shows: `/target:/container/alias`.
pub(crate) fn shown(record: &Record) -> Option<Vec<String>> {
    let shown = |link: Link| format!("/{}:/{}/{}", link.target, record.name, link.alias);
    let links = parse_all(record.host_config.links.as_ref()).ok()?;
    (!links.is_empty()).then(|| links.into_iter().map(shown).collect())
}

/// The target of a link on the default bridge.
#[derive(Debug, Clone)]
struct Linked {
    alias: String,
    address: String,
    record: Record,
}

/// Returns the names of the containers that have to run before this one starts.
pub(crate) fn needed(host: &HostConfig) -> Vec<String> {
    let links = host
        .links
        .as_ref()
        .filter(|_| is_default(&host.network_mode));
    let links = parse_all(links).unwrap_or_default();
    links.into_iter().map(|link| link.target).collect()
}

/// Returns the targets of the container's links on the default bridge. Fails if a target is not
/// running.
fn linked(inner: &Inner, record: &Record) -> Result<Vec<Linked>, Failure> {
    if !is_default(&record.host_config.network_mode) {
        return Ok(Vec::new());
    }
    let find = |link: Link| {
        // A later container of the same name must not get the traffic, nor give away its variables.
        let target = record.link_ids.get(&link.alias).unwrap_or(&link.target);
        let other = inner.containers.find(target).map_err(|failure| {
            let path = format!("{}/{}", record.name, link.alias);
            let text = format!(
                "Cannot link to /{path}: {failure}. Create this container again, or run \
                 'docker rm --link {path}'"
            );
            Failure::new(failure.kind, text)
        })?;
        let other = other.record().clone();
        let address = other
            .networks
            .get(DEFAULT)
            .map(|endpoint| endpoint.ip_address.clone())
            .unwrap_or_default();
        if other.state.phase.has_process() && address.is_empty() {
            return Err(Failure::conflict(format!(
                "cannot link to the container /{}: it is not attached to the default bridge network. On a \
                 network of your own, containers find each other by name",
                other.name
            )));
        }
        if !other.state.phase.has_process() {
            return Err(Failure::conflict(format!(
                "Cannot link to a non running container: /{} AS /{}/{}",
                other.name, record.name, link.alias
            )));
        }
        Ok(Linked {
            alias: link.alias,
            address,
            record: other,
        })
    };

    parse_all(record.host_config.links.as_ref())?
        .into_iter()
        .map(find)
        .collect()
}

/// Returns the environment variables that describe the container's linked containers.
pub(crate) fn environment(inner: &Inner, record: &Record) -> Result<Vec<String>, Failure> {
    Ok(linked(inner, record)?
        .iter()
        .flat_map(|linked| variables(&record.name, linked))
        .collect())
}

fn variables(own: &str, linked: &Linked) -> Vec<String> {
    let alias = linked.alias.replace('-', "_").to_ascii_uppercase();
    let address = &linked.address;
    let exposed = linked
        .record
        .config
        .exposed_ports
        .iter()
        .flatten()
        .filter_map(|(port, _)| ports::parse_port(port).ok());

    let mut exposed: Vec<(u16, &str)> = exposed
        .flat_map(|(first, last, protocol)| {
            (first..=last).map(move |port| (port, protocol.into_str()))
        })
        .collect();

    // Sorts TCP before UDP for equal port numbers, as dockerd does.
    exposed.sort_unstable();
    let mut all = Vec::new();
    let first_tcp = exposed.iter().find(|(_, protocol)| *protocol == "tcp");
    if let Some((port, protocol)) = first_tcp.or(exposed.first()) {
        all.push(format!("{alias}_PORT={protocol}://{address}:{port}"));
    }
    for ((first, protocol), (last, of_last)) in runs(&exposed) {
        let prefix = format!("{alias}_PORT_{first}");
        let name = protocol.to_ascii_uppercase();
        let end = of_last.to_ascii_uppercase();
        all.push(format!(
            "{prefix}_{name}_START={protocol}://{address}:{first}"
        ));
        all.push(format!("{prefix}_{name}_PORT_START={first}"));
        all.push(format!("{prefix}_{end}_END={of_last}://{address}:{last}"));
        all.push(format!("{prefix}_{end}_PORT_END={last}"));
    }

    for (port, protocol) in &exposed {
        let name = format!("{alias}_PORT_{port}_{}", protocol.to_ascii_uppercase());
        all.push(format!("{name}={protocol}://{address}:{port}"));
        all.push(format!("{name}_ADDR={address}"));
        all.push(format!("{name}_PORT={port}"));
        all.push(format!("{name}_PROTO={protocol}"));
    }

    all.push(format!("{alias}_NAME=/{own}/{}", linked.alias));
    let theirs = linked
        .record
        .config
        .env
        .iter()
        .flatten()
        .filter(|entry| entry.contains('='));

    let private = |entry: &&String| entry.starts_with("HOME=") || entry.starts_with("PATH=");
    all.extend(
        theirs
            .filter(|entry| !private(entry))
            .map(|entry| format!("{alias}_ENV_{entry}")),
    );

    all
}

/// Port number and protocol name.
type ExposedPort<'a> = (u16, &'a str);

/// Returns the first and the last port of each range of at least three consecutive ports.
///
/// As in dockerd, a port that is exposed for two protocols counts twice, so a range may contain a
/// gap. The n-th port after the first belongs to the range if its number is at most n higher than
/// the first. For example, `80/tcp`, `80/udp` and `82/tcp` form a range.
fn runs<'a>(exposed: &[ExposedPort<'a>]) -> Vec<(ExposedPort<'a>, ExposedPort<'a>)> {
    let mut found = Vec::new();
    let mut start = 0;
    while let Some(first) = exposed.get(start) {
        let follows = |(step, (port, _)): &(usize, &(u16, &str))| {
            usize::from(*port) <= usize::from(first.0) + step
        };
        let length = exposed[start..]
            .iter()
            .enumerate()
            .take_while(follows)
            .count();
        match exposed.get(start + length - 1) {
            Some(last) if length > 2 => {
                found.push((*first, *last));
                start += length;
            }
            _ => start += 1,
        }
    }

    found
}

/// Returns the lines that links add to the hosts file, as `names:address`. Links to stopped
/// containers are left out.
pub(crate) fn hosts(inner: &Inner, record: &Record) -> Vec<String> {
    let Ok(links) = parse_all(record.host_config.links.as_ref()) else {
        return Vec::new();
    };
    let one = |link: Link| {
        let alone = HostConfig {
            links: Some(vec![format!("{}:{}", link.target, link.alias)]),
            ..record.host_config.clone()
        };
        linked(
            inner,
            &Record {
                host_config: alone,
                ..record.clone()
            },
        )
        .ok()?
        .pop()
    };

    let entry = |linked: Linked| {
        let mut names = vec![
            linked.alias,
            linked.record.config.hostname,
            linked.record.name,
        ];
        names.dedup();
        names.retain(|name| !name.is_empty());
        format!("{}:{}", names.join(" "), linked.address)
    };

    links.into_iter().filter_map(one).map(entry).collect()
}

/// Updates the hosts files of all containers that have a link to `container`, which has just
/// started and may have a new address.
pub(crate) fn tell_dependents(inner: &Arc<Inner>, container: &Arc<Container>) {
    for other in inner.containers.all() {
        let links = {
            let record = other.record();
            if record.state.phase.has_process() {
                record.host_config.links.clone()
            } else {
                None
            }
        };
        let leads_here = |link: &Link| {
            inner
                .containers
                .find(&link.target)
                .is_ok_and(|found| found.id == container.id)
        };
        let depends = parse_all(links.as_ref())
            .unwrap_or_default()
            .iter()
            .any(leads_here);
        if depends && other.id != container.id {
            files::rewrite_hosts(inner, &other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::record::tests::record;
    use shoal_model::EndpointSettings;

    #[test]
    fn links_are_parsed() {
        let link = |target: &str, alias: &str| Link {
            target: target.to_owned(),
            alias: alias.to_owned(),
        };
        assert_eq!(parse("db").unwrap(), link("db", "db"));
        assert_eq!(parse("/db:/web/store").unwrap(), link("db", "store"));
        for text in ["", ":x", "db:", "a:b:c"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn links_are_aliases_on_user_defined_networks() {
        let mut subject = record(&"1".repeat(64), "web");
        subject.host_config.links = Some(vec!["db:store".to_owned()]);
        assert!(
            names(&subject).is_empty(),
            "the default bridge has no DNS server"
        );

        subject.host_config.network_mode = "lan".to_owned();
        let settings = EndpointSettings {
            links: Some(vec!["Cache:fast".to_owned()]),
            ..EndpointSettings::default()
        };
        subject.networks.insert("lan".to_owned(), settings);
        let found: Vec<_> = names(&subject).into_iter().collect();
        let expected = [("fast", "cache"), ("store", "db")];
        assert_eq!(
            found,
            expected.map(|(alias, target)| (alias.to_owned(), target.to_owned()))
        );
    }

    #[test]
    fn port_ranges_have_start_and_end_variables() {
        let mut other = record(&"2".repeat(64), "db");
        let ports = ["100-103/tcp", "100/udp", "200/tcp", "201/tcp"];
        other.config.exposed_ports = Some(
            ports
                .map(|port| (port.to_owned(), Default::default()))
                .into(),
        );
        let linked = Linked {
            alias: "db".to_owned(),
            address: "172.17.0.2".to_owned(),
            record: other,
        };
        let all = variables("web", &linked);
        let of_runs: Vec<_> = all
            .iter()
            .filter(|text| text.contains("START=") || text.contains("END="))
            .collect();
        assert_eq!(
            of_runs,
            [
                "DB_PORT_100_TCP_START=tcp://172.17.0.2:100",
                "DB_PORT_100_TCP_PORT_START=100",
                "DB_PORT_100_TCP_END=tcp://172.17.0.2:103",
                "DB_PORT_100_TCP_PORT_END=103",
            ]
        );
        assert_eq!(
            all.iter().filter(|text| text.contains("_PROTO=")).count(),
            7,
            "{all:?}"
        );
    }

    #[test]
    fn link_variables_match_dockerd() {
        let mut other = record(&"2".repeat(64), "db");
        other.config.exposed_ports = Some([("5432/tcp".to_owned(), Default::default())].into());
        other.config.env = Some(vec!["PATH=/bin".to_owned(), "USER=me".to_owned()]);
        let linked = Linked {
            alias: "my-db".to_owned(),
            address: "172.17.0.2".to_owned(),
            record: other,
        };
        assert_eq!(
            variables("web", &linked),
            [
                "MY_DB_PORT=tcp://172.17.0.2:5432",
                "MY_DB_PORT_5432_TCP=tcp://172.17.0.2:5432",
                "MY_DB_PORT_5432_TCP_ADDR=172.17.0.2",
                "MY_DB_PORT_5432_TCP_PORT=5432",
                "MY_DB_PORT_5432_TCP_PROTO=tcp",
                "MY_DB_NAME=/web/my-db",
                "MY_DB_ENV_USER=me",
            ]
        );
    }
}
