//! Turns the flags into options of the frontend, which reads the Dockerfile.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use shoal_proto::syntax::boolean;

use crate::parse::{csv, limit, pair};

use super::flags::BuildArgs;

/// Facts of this machine and of the daemon that options contain.
pub(super) struct Surroundings<'a> {
    /// Reads a variable of the environment.
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
    /// Proxies of docker's configuration file, by the names of their variables.
    pub(super) proxies: BTreeMap<String, String>,
    /// Address of the daemon's host for the steps.
    pub(super) gateway: Option<String>,
    /// Platform of the daemon.
    pub(super) platform: String,
}

pub(super) type Options = BTreeMap<String, String>;

/// Returns the options for everything but the build context.
pub(super) fn options(flags: &BuildArgs, around: &Surroundings<'_>) -> anyhow::Result<Options> {
    let mut options = Options::new();
    for (name, value) in arguments(flags, around) {
        options.insert(format!("build-arg:{name}"), value);
    }
    for label in &flags.label {
        let (name, value) = pair::split(label);
        options.insert(format!("label:{name}"), value);
    }
    for (kind, value) in attestations(flags)? {
        options.insert(format!("attest:{kind}"), value);
    }

    let pull = if flags.pull { "pull" } else { "local" };
    let mut set = |name: &str, value: Option<String>| {
        options.extend(value.map(|value| (name.to_owned(), value)));
    };
    set("image-resolve-mode", Some(pull.to_owned()));
    set("target", flags.target.clone());
    set("cgroup-parent", flags.cgroup_parent.clone());
    set("shm-size", flags.shm_size.map(|size| size.to_string()));
    set("force-network-mode", network(flags)?);
    set("add-hosts", hosts(flags, around)?);
    set("ulimit", ulimits(flags)?);
    set("platform", platforms(flags, around));
    let stages = Some(flags.no_cache_filter.join(",")).filter(|stages| !stages.is_empty());
    // An empty list means all stages.
    set("no-cache", flags.no_cache.then(String::new).or(stages));

    let classic = &flags.classic;
    set("memory", classic.memory.map(|bytes| bytes.to_string()));
    set(
        "memory-swap",
        classic.memory_swap.map(|bytes| bytes.to_string()),
    );
    set(
        "cpu-shares",
        classic.cpu_shares.map(|shares| shares.to_string()),
    );
    set(
        "cpu-period",
        classic.cpu_period.map(|period| period.to_string()),
    );
    set(
        "cpu-quota",
        classic.cpu_quota.map(|quota| quota.to_string()),
    );
    set("cpuset-cpus", classic.cpuset_cpus.clone());
    set("cpuset-mems", classic.cpuset_mems.clone());
    Ok(options)
}

/// Returns the arguments of the Dockerfile: those of the flags, then the proxies, then the time for reproducible
/// builds.
fn arguments(flags: &BuildArgs, around: &Surroundings<'_>) -> Options {
    const EPOCH: &str = "SOURCE_DATE_EPOCH";

    let mut arguments = around.proxies.clone();
    let epoch = (around.variable)(EPOCH).filter(|epoch| !epoch.is_empty());
    arguments.extend(epoch.map(|epoch| (EPOCH.to_owned(), epoch)));
    for argument in &flags.build_arg {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (argument.as_str(), (around.variable)(argument)),
        };
        // Without a value, the default in the Dockerfile counts.
        arguments.extend(value.map(|value| (name.to_owned(), value)));
    }
    arguments
}

/// Returns the wanted attestations by type, with their options.
fn attestations(flags: &BuildArgs) -> anyhow::Result<Options> {
    let mut wanted = Options::new();
    for text in &flags.attest {
        let mut kind = None;
        let mut rest = Vec::new();
        for (name, value) in csv::pairs(text).map_err(anyhow::Error::msg)? {
            match (name.as_str(), value) {
                ("type", Some(value)) => kind = Some(value),
                (_, Some(value)) => rest.push(format!("{name}={value}")),
                (_, None) => bail!("invalid --attest '{text}': '{name}' must be name=value"),
            }
        }
        let kind = kind.filter(|kind| ["sbom", "provenance"].contains(&kind.as_str()));
        let kind = kind.ok_or_else(|| {
            anyhow!("invalid --attest '{text}': expected type=sbom or type=provenance")
        })?;
        wanted.insert(kind, rest.join(","));
    }
    for (kind, value) in [("sbom", &flags.sbom), ("provenance", &flags.provenance)] {
        let Some(value) = value else { continue };
        match boolean::parse(value) {
            Some(true) => drop(wanted.insert(kind.to_owned(), String::new())),
            Some(false) => drop(wanted.remove(kind)),
            None if value.contains('=') => drop(wanted.insert(kind.to_owned(), value.clone())),
            None => bail!("invalid --{kind} '{value}': expected true, false or options"),
        }
    }
    wanted.retain(|_, options| !boolean::is_true_in(options, "disabled"));
    Ok(wanted)
}

/// Returns the network of the steps. `None` selects the usual one.
fn network(flags: &BuildArgs) -> anyhow::Result<Option<String>> {
    match flags.network.as_deref() {
        None | Some("" | "default") => Ok(None),
        Some(mode @ ("host" | "none")) => Ok(Some(mode.to_owned())),
        Some(other) => bail!("invalid --network '{other}': expected default, host or none"),
    }
}

fn hosts(flags: &BuildArgs, around: &Surroundings<'_>) -> anyhow::Result<Option<String>> {
    let mut hosts = Vec::new();
    for (name, address) in &flags.add_host {
        let address = match (address.as_str(), &around.gateway) {
            ("host-gateway", Some(gateway)) => gateway,
            ("host-gateway", None) => {
                bail!("--add-host: the daemon has no address for host-gateway")
            }
            _ => address,
        };
        hosts.push(format!("{name}={address}"));
    }
    Ok((!hosts.is_empty()).then(|| hosts.join(",")))
}

fn ulimits(flags: &BuildArgs) -> anyhow::Result<Option<String>> {
    let mut limits = Vec::new();
    for text in &flags.ulimit {
        let ulimit = limit::ulimit(text).map_err(anyhow::Error::msg)?;
        limits.push(format!("{}={}:{}", ulimit.name, ulimit.soft, ulimit.hard));
    }
    Ok((!limits.is_empty()).then(|| limits.join(",")))
}

fn platforms(flags: &BuildArgs, around: &Surroundings<'_>) -> Option<String> {
    let platforms = flags.platform.iter();
    let platforms: Vec<_> = platforms
        .map(|platform| match platform.trim() {
            "local" => &around.platform,
            platform => platform,
        })
        .collect();
    let named = (!platforms.is_empty()).then(|| platforms.join(","));
    named.or_else(|| (around.variable)("DOCKER_DEFAULT_PLATFORM").filter(|text| !text.is_empty()))
}

/// Returns the privileges that the user grants to the steps.
pub(super) fn entitlements(flags: &BuildArgs) -> anyhow::Result<Vec<String>> {
    let mut allowed = Vec::new();
    for text in &flags.allow {
        match text.split('=').next().unwrap_or_default() {
            "network.host" | "security.insecure" | "device" => allowed.push(text.clone()),
            // buildx asks for these rights before it reads or writes files. Here, the flags that name files suffice.
            "fs" | "fs.read" | "fs.write" | "ssh" => {}
            _ => bail!(
                "invalid --allow '{text}': expected network.host, security.insecure or device"
            ),
        }
    }
    if flags.network.as_deref() == Some("host") {
        allowed.push("network.host".to_owned());
    }
    allowed.sort();
    allowed.dedup();
    Ok(allowed)
}

#[cfg(test)]
mod tests {
    use super::super::tests::flags;
    use super::*;

    fn surroundings() -> Surroundings<'static> {
        Surroundings {
            variable: &|name| (name == "HOME").then(|| "/root".to_owned()),
            proxies: Options::from([("HTTP_PROXY".to_owned(), "http://p".to_owned())]),
            gateway: Some("172.17.0.1".to_owned()),
            platform: "linux/amd64".to_owned(),
        }
    }

    #[test]
    fn options_are_those_of_buildx() {
        let flags = flags(
            "--add-host a:1.2.3.4 --add-host b=host-gateway --build-arg A=1 --build-arg HOME \
             --build-arg UNSET --label x=y --label z --ulimit nofile=1:2 --shm-size 64m --target last \
             --cgroup-parent foo --network host --no-cache-filter base --pull --platform local,linux/arm64 \
             --sbom=true --provenance=mode=max .",
        );
        let options = options(&flags, &surroundings()).unwrap();
        let expected = [
            ("add-hosts", "a=1.2.3.4,b=172.17.0.1"),
            ("attest:provenance", "mode=max"),
            ("attest:sbom", ""),
            ("build-arg:A", "1"),
            ("build-arg:HOME", "/root"),
            ("build-arg:HTTP_PROXY", "http://p"),
            ("cgroup-parent", "foo"),
            ("force-network-mode", "host"),
            ("image-resolve-mode", "pull"),
            ("label:x", "y"),
            ("label:z", ""),
            ("no-cache", "base"),
            ("platform", "linux/amd64,linux/arm64"),
            ("shm-size", "67108864"),
            ("target", "last"),
            ("ulimit", "nofile=1:2"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(options, Options::from(expected));
        assert_eq!(entitlements(&flags).unwrap(), ["network.host"]);
    }

    #[test]
    fn wrong_values_name_the_flag_and_what_is_accepted() {
        for (text, flag, accepted) in [
            ("--network mine .", "--network", "host or none"),
            ("--attest type=x .", "--attest", "type=sbom"),
            ("--attest sbom .", "--attest", "name=value"),
            ("--sbom maybe .", "--sbom", "true, false"),
            ("--ulimit nofile .", "ulimit", "name=soft"),
        ] {
            let error = options(&flags(text), &surroundings()).unwrap_err();
            let error = error.to_string();
            assert!(
                error.contains(flag) && error.contains(accepted),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn unknown_privileges_are_refused() {
        let known = flags("--allow device=a --allow fs.read=/ --allow network.host .");
        let expected = ["device=a", "network.host"];
        assert_eq!(entitlements(&known).unwrap(), expected);
        assert!(entitlements(&flags("--allow nonsense .")).is_err());
    }

    #[test]
    fn attestations_can_be_switched_off() {
        for text in [
            "--attest type=sbom --sbom=false .",
            "--attest type=sbom,disabled=true .",
        ] {
            assert!(attestations(&flags(text)).unwrap().is_empty(), "{text}");
        }
    }
}
