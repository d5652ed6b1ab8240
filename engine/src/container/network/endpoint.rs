//! Converts and checks the settings that a user gives for a container's endpoint on one network.

use std::net::IpAddr;

use shoal_engine_sys::ip::IpVersion;
use shoal_proto::error::Failure;

use shoal_model::{EndpointIpamConfig, EndpointSettings};
use shoal_network::{EndpointOptions, parse_mac};

/// Driver option that names the network interface inside the container.
const INTERFACE_OPTION: &str = "com.docker.network.endpoint.ifname";
/// Driver option with kernel settings of the interface, separated by commas, such as
/// `net.ipv4.conf.IFNAME.log_martians=1`.
const SYSCTLS_OPTION: &str = "com.docker.network.endpoint.sysctls";
/// Prefix of all driver options that apply to endpoints.
const OPTIONS: &str = "com.docker.network.endpoint.";
/// Placeholder for the interface's name in [`SYSCTLS_OPTION`].
const INTERFACE_WORD: &str = "IFNAME";

/// Checks a MAC address. An empty string is valid and means that none is requested.
pub(crate) fn check_mac(text: &str) -> Result<(), Failure> {
    if text.is_empty() {
        Ok(())
    } else {
        parse_mac(text).map(|_| ())
    }
}

/// Checks the settings of an endpoint on the network with the given name. As in dockerd, the message
/// lists all problems. Settings that need an interface are stored, but have no effect on the networks
/// `host` and `none`.
pub(crate) fn check(network: &str, settings: &EndpointSettings) -> Result<(), Failure> {
    if check_mac(&settings.mac_address).is_err() {
        return Err(Failure::invalid(format!(
            "invalid config for network {network}: invalid MAC address {}",
            settings.mac_address
        )));
    }

    super::links::check_endpoint(settings.links.as_ref())?;
    match &problems(network, settings)[..] {
        [] => Ok(()),
        [one] => Err(invalid(network, one)),
        several => Err(invalid(network, &format!("* {}", several.join("\n* ")))),
    }
}

/// Returns the error for invalid settings of an endpoint.
pub(crate) fn invalid(network: &str, problem: &str) -> Failure {
    Failure::invalid(format!(
        "invalid config for network {network}: invalid endpoint settings:\n{problem}"
    ))
}

fn problems(network: &str, settings: &EndpointSettings) -> Vec<String> {
    let is_predefined = matches!(network, "bridge" | "host" | "none");
    let none = EndpointIpamConfig::default();
    let ipam = settings.ipam_config.as_ref().unwrap_or(&none);
    let has_address = !ipam.ipv4_address.is_empty() || !ipam.ipv6_address.is_empty();
    let has_aliases = settings.aliases.iter().flatten().next().is_some();

    let mut problems = Vec::new();
    if is_predefined && has_address {
        problems.push("user specified IP address is supported on user defined networks only");
    }
    if is_predefined && has_aliases {
        problems
            .push("network-scoped alias is supported only for containers in user defined networks");
    }
    if is_predefined && has_address {
        problems.push(
            "user specified IP address is supported only when connecting to networks with user \
             configured subnets",
        );
    }

    let mut problems: Vec<String> = problems.into_iter().map(str::to_owned).collect();
    if !is_predefined || !has_address {
        problems.extend(options(settings, &[]).err().map(|failure| failure.message));
    }
    problems
}

/// Converts the settings of an endpoint to the options that the network expects. `names` are added
/// to the container's aliases.
pub(crate) fn options(
    settings: &EndpointSettings,
    names: &[&str],
) -> Result<EndpointOptions, Failure> {
    check_mac(&settings.mac_address)?;
    let none = EndpointIpamConfig::default();
    let ipam = settings.ipam_config.as_ref().unwrap_or(&none);

    let mut aliases: Vec<String> = settings.aliases.clone().unwrap_or_default();
    aliases.extend(
        names
            .iter()
            .filter(|name| !name.is_empty())
            .map(|name| (*name).to_owned()),
    );

    let mut options = EndpointOptions {
        ips: addresses(ipam)?,
        mac: (!settings.mac_address.is_empty()).then(|| settings.mac_address.clone()),
        aliases,
        gateway_priority: settings.gw_priority,
        link_local: link_local(ipam)?,
        ..EndpointOptions::default()
    };

    let link = link_options(settings.driver_opts.iter().flatten())?;
    options.interface = link.interface;
    options.sysctls = link.sysctls;
    Ok(options)
}

/// Settings of a network interface in a container.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkOptions {
    /// Name of the interface; `None` selects the next free `ethN`.
    pub interface: Option<String>,
    /// Kernel settings, each with its path below `/proc/sys`.
    pub sysctls: Vec<(String, String)>,
}

/// Reads the driver options of an endpoint.
pub(crate) fn link_options<'a>(
    given: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<LinkOptions, Failure> {
    let mut options = LinkOptions::default();
    for (name, value) in given {
        match name.as_str() {
            INTERFACE_OPTION => {
                options.interface = Some(value.clone()).filter(|name| !name.is_empty())
            }
            SYSCTLS_OPTION => options.sysctls = sysctls(value)?,
            // As in dockerd, options of other drivers are stored and shown, but have no effect.
            other if !other.starts_with(OPTIONS) => {}
            other => {
                return Err(Failure::invalid(format!(
                    "unknown endpoint option {other}: {INTERFACE_OPTION} and {SYSCTLS_OPTION} are \
                     known"
                )));
            }
        }
    }

    Ok(options)
}

/// Returns the addresses that an endpoint with valid settings asks for.
pub(crate) fn fixed_addresses(settings: &EndpointSettings) -> Vec<IpAddr> {
    let parsed = settings.ipam_config.iter().flat_map(addresses);
    parsed.flatten().collect()
}

fn addresses(ipam: &EndpointIpamConfig) -> Result<Vec<IpAddr>, Failure> {
    let parse = |(version, text): (IpVersion, &String)| {
        let address = text
            .parse::<IpAddr>()
            .ok()
            .filter(|address| version.has(*address));
        address.ok_or_else(|| Failure::invalid(format!("invalid {version} address: {text}")))
    };
    let texts = IpVersion::BOTH
        .into_iter()
        .zip([&ipam.ipv4_address, &ipam.ipv6_address]);
    texts
        .filter(|(_, text)| !text.is_empty())
        .map(parse)
        .collect()
}

fn link_local(ipam: &EndpointIpamConfig) -> Result<Vec<IpAddr>, Failure> {
    let one = |text: &String| match text.parse() {
        Ok(IpAddr::V4(address)) if address.is_link_local() => Ok(address.into()),
        Ok(IpAddr::V6(address)) if address.is_unicast_link_local() => Ok(address.into()),
        Ok(_) => Err(Failure::invalid(format!(
            "{text} is not a link-local address: use an address that begins with 169.254. or fe80:"
        ))),
        Err(_) => Err(Failure::invalid(format!(
            "invalid link-local IP address: {text}"
        ))),
    };
    ipam.link_local_ips.iter().flatten().map(one).collect()
}

/// Parses the value of [`SYSCTLS_OPTION`] into pairs of a path below `/proc/sys` and a value. The
/// paths contain [`INTERFACE_WORD`] in place of the interface's name.
fn sysctls(text: &str) -> Result<Vec<(String, String)>, Failure> {
    text.split(',').map(|entry| sysctl(entry.trim())).collect()
}

fn sysctl(entry: &str) -> Result<(String, String), Failure> {
    let invalid = || {
        Failure::invalid(format!(
            "unrecognised network interface sysctl '{entry}'; represent 'net.X.Y.ethN.Z=V' as \
             'net.X.Y.IFNAME.Z=V', 'X' must be 'ipv4', 'ipv6' or 'mpls'"
        ))
    };
    let is_plain = |part: &str| {
        let mut bytes = part.bytes();
        !part.is_empty() && bytes.all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };

    let (name, value) = entry.split_once('=').ok_or_else(invalid)?;
    let parts: Vec<&str> = name.split('.').collect();
    match parts[..] {
        [
            "net",
            family @ ("ipv4" | "ipv6" | "mpls"),
            group,
            interface,
            setting,
        ] if interface.eq_ignore_ascii_case(INTERFACE_WORD)
            && is_plain(group)
            && is_plain(setting) =>
        {
            let path = format!("net/{family}/{group}/{INTERFACE_WORD}/{setting}");
            Ok((path, value.to_owned()))
        }
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_option(name: &str, value: &str) -> EndpointSettings {
        EndpointSettings {
            driver_opts: Some([(name.to_owned(), value.to_owned())].into()),
            ..EndpointSettings::default()
        }
    }

    #[test]
    fn endpoint_options_are_parsed() {
        let found = options(&with_option(INTERFACE_OPTION, "lan0"), &["short"]).unwrap();
        assert_eq!(
            (found.interface.as_deref(), found.aliases),
            (Some("lan0"), vec!["short".to_owned()])
        );

        let found = options(&with_option(INTERFACE_OPTION, ""), &[]).unwrap();
        assert_eq!(found.interface, None, "an empty name selects the default");

        let text = "net.ipv4.conf.IFNAME.log_martians=1, net.ipv4.conf.ifname.rp_filter=2";
        let found = options(&with_option(SYSCTLS_OPTION, text), &[])
            .unwrap()
            .sysctls;
        assert_eq!(
            found[1],
            ("net/ipv4/conf/IFNAME/rp_filter".to_owned(), "2".to_owned())
        );

        for text in [
            "net.ipv4.conf.eth0.x=1",
            "kernel.a.b.IFNAME.x=1",
            "net.core.conf.IFNAME.x=1",
            "net.ipv4.conf.IFNAME",
            "net.ipv4.../x.IFNAME.x=1",
        ] {
            assert!(
                options(&with_option(SYSCTLS_OPTION, text), &[]).is_err(),
                "{text}"
            );
        }
        assert!(
            options(
                &with_option("com.docker.network.endpoint.colour", "red"),
                &[]
            )
            .is_err()
        );

        for name in ["com.example.colour", "colour"] {
            assert!(
                options(&with_option(name, "red"), &[]).is_ok(),
                "{name} is another driver's"
            );
        }
    }

    #[test]
    fn unsupported_endpoint_settings_are_refused() {
        let ipam = |ipam: EndpointIpamConfig| EndpointSettings {
            ipam_config: Some(ipam),
            ..EndpointSettings::default()
        };
        let v4 = ipam(EndpointIpamConfig {
            ipv4_address: "10.0.0.9".to_owned(),
            ..Default::default()
        });
        assert!(check("bridge", &v4).is_err() && check("lan", &v4).is_ok());

        let v6 = ipam(EndpointIpamConfig {
            ipv6_address: "10.0.0.9".to_owned(),
            ..Default::default()
        });
        assert!(check("lan", &v6).unwrap_err().message.contains("IPv6"));

        for (address, good) in [
            ("169.254.7.7", true),
            ("10.0.0.1", false),
            ("fe80::1", true),
            ("fd00::1", false),
            ("x", false),
        ] {
            let list = ipam(EndpointIpamConfig {
                link_local_ips: Some(vec![address.to_owned()]),
                ..Default::default()
            });
            assert_eq!(check("lan", &list).is_ok(), good, "{address}");
        }
        let alias = EndpointSettings {
            aliases: Some(vec!["db".to_owned()]),
            ..EndpointSettings::default()
        };
        assert!(check("bridge", &alias).is_err() && check("lan", &alias).is_ok());

        let both = EndpointSettings {
            ipam_config: v4.ipam_config,
            ..alias
        };
        let refused = check("none", &both).unwrap_err().message;
        let lines: Vec<&str> = refused.lines().collect();
        assert_eq!(
            lines[..2],
            [
                "invalid config for network none: invalid endpoint settings:",
                "* user specified IP address is supported on user defined networks only",
            ]
        );
        assert_eq!(lines.len(), 4, "{refused}");
        let hardware = |mac: &str| EndpointSettings {
            mac_address: mac.to_owned(),
            ..EndpointSettings::default()
        };
        assert_eq!(check("host", &hardware("02:42:ac:11:00:02")), Ok(()));
        assert_eq!(
            check("host", &hardware("zz")).unwrap_err().message,
            "invalid config for network host: invalid MAC address zz"
        );
        assert!(
            check_mac("zz").is_err()
                && check_mac("").is_ok()
                && check_mac("02:42:ac:11:00:02").is_ok()
        );
    }
}
