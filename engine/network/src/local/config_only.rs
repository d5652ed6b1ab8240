//! Config-only networks, which only store subnets and driver options for other networks. Errors have dockerd's
//! messages.

use serde::{Deserialize, Serialize};
use shoal_model::network::{Ipam, NetworkCreate};
use shoal_proto::error::{ErrorKind, Failure};

use super::definition::LocalNetwork;
use crate::addresses::layout::read_subnets;
use crate::state::State;

/// The addresses of a config-only network as the user gave them. They are not reserved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Config {
    pub ipam: Ipam,
    pub enable_ipv4: Option<bool>,
    pub enable_ipv6: Option<bool>,
}

fn forbidden(message: impl Into<String>) -> Failure {
    Failure::new(ErrorKind::PermissionDenied, message)
}

impl Config {
    pub(crate) fn read(request: &NetworkCreate) -> Result<Self, Failure> {
        if request.config_name().is_some() {
            return Err(forbidden(
                "a configuration network cannot depend on another configuration network",
            ));
        }
        if request.ingress || request.internal || request.attachable || request.scope == "swarm" {
            return Err(forbidden(
                "configuration network can only contain network specific fields. Network operator \
                 fields like [ ingress | internal | attachable | scope ] are not supported.",
            ));
        }

        read_subnets(request)?;
        Ok(Self {
            ipam: Ipam {
                driver: "default".to_owned(),
                ..request.ipam.clone().unwrap_or_default()
            },
            enable_ipv4: request.enable_ipv4,
            enable_ipv6: request.enable_ipv6,
        })
    }
}

/// Fails if a request with `--config-from` has settings that the config-only network would replace.
pub(crate) fn check_dependent(request: &NetworkCreate) -> Result<(), Failure> {
    let mut pools = request.ipam.iter().flat_map(|ipam| &ipam.config).flatten();
    if pools.next().is_some()
        || request.enable_ipv6 == Some(true)
        || request.enable_ipv4 == Some(false)
    {
        return Err(forbidden(
            "user-specified configurations are not supported if the network depends on a configuration network",
        ));
    }
    if request.options.as_ref().is_some_and(|all| !all.is_empty()) {
        return Err(forbidden(
            "network driver options are not supported if the network depends on a configuration network",
        ));
    }
    Ok(())
}

impl State {
    /// Copies the settings of the config-only network that a request names, if it names one. The request keeps
    /// its own labels.
    pub(crate) fn copy_config(&self, request: &mut NetworkCreate) -> Result<(), Failure> {
        let Some(name) = request.config_name() else {
            return Ok(());
        };
        let source = self.networks.values().find(|network| network.name == name);
        let Some((source, config)) = source.and_then(|one| Some((one, one.config.as_ref()?)))
        else {
            return Err(Failure::not_found(format!(
                "configuration network \"{name}\" does not exist on this node: create it with \
                 'shoal network create --config-only --subnet ... {name}'"
            )));
        };

        request.ipam = Some(config.ipam.clone());
        request.enable_ipv4 = config.enable_ipv4;
        request.enable_ipv6 = config.enable_ipv6;
        request.options = Some(source.options.clone());
        let mut labels = source.labels.clone();
        labels.extend(request.labels.take().unwrap_or_default());
        request.labels = Some(labels);
        Ok(())
    }

    /// Fails if another network has its settings from `network`.
    pub(crate) fn check_no_dependent(&self, network: &LocalNetwork) -> Result<(), Failure> {
        let name = &network.name;
        let mut others = self.networks.values().filter(|_| network.config.is_some());
        match others.find(|other| other.config_from.as_ref() == Some(name)) {
            Some(user) => Err(forbidden(format!(
                "configuration network \"{name}\" is in use by network {}",
                user.name
            ))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_model::network::ConfigReference;

    use super::*;
    use crate::local::definition::Driver;

    fn pairs(all: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
        all.iter()
            .map(|(a, b)| (a.to_string(), b.to_string()))
            .collect()
    }

    fn dependent() -> NetworkCreate {
        NetworkCreate {
            config_from: Some(ConfigReference {
                network: "here".to_owned(),
            }),
            labels: Some(pairs(&[("site", "own")])),
            ..NetworkCreate::default()
        }
    }

    fn here() -> LocalNetwork {
        let request = NetworkCreate {
            enable_ipv6: Some(true),
            ..NetworkCreate::default()
        };
        LocalNetwork {
            config: Some(Config::read(&request).unwrap()),
            options: pairs(&[("parent", "eth0")]),
            labels: pairs(&[("site", "copied"), ("rack", "3")]),
            ..LocalNetwork::new("1".to_owned(), "here", Driver::Null, Default::default())
        }
    }

    fn state(networks: impl IntoIterator<Item = LocalNetwork>) -> State {
        State {
            networks: networks
                .into_iter()
                .map(|one| (one.id.clone(), one))
                .collect(),
            ..State::default()
        }
    }

    #[test]
    fn a_network_gets_the_settings_and_keeps_its_labels() {
        let mut request = dependent();
        state([here()]).copy_config(&mut request).unwrap();
        assert_eq!(request.enable_ipv6, Some(true));
        assert_eq!(request.options, Some(pairs(&[("parent", "eth0")])));
        assert_eq!(
            request.labels,
            Some(pairs(&[("site", "own"), ("rack", "3")]))
        );
    }

    #[test]
    fn an_ordinary_network_is_no_source() {
        let ordinary = LocalNetwork {
            config: None,
            ..here()
        };
        let refusal = state([ordinary]).copy_config(&mut dependent()).unwrap_err();
        assert!(refusal.message.contains("--config-only"));
    }

    #[test]
    fn a_source_in_use_stays() {
        let user = LocalNetwork {
            config_from: Some("here".to_owned()),
            ..LocalNetwork::new("2".to_owned(), "lan", Driver::Macvlan, Default::default())
        };
        assert!(state([here()]).check_no_dependent(&here()).is_ok());
        assert!(state([here(), user]).check_no_dependent(&here()).is_err());
    }

    #[test]
    fn each_setting_belongs_to_one_of_the_two_networks() {
        assert!(check_dependent(&dependent()).is_ok());
        assert!(Config::read(&dependent()).is_err());

        let with_options = NetworkCreate {
            options: Some(pairs(&[("parent", "eth1")])),
            ..dependent()
        };
        assert!(check_dependent(&with_options).is_err());

        let internal = NetworkCreate {
            internal: true,
            ..NetworkCreate::default()
        };
        assert!(Config::read(&internal).is_err());
    }
}
