//! [`Options`], the frontend options of BuildKit's clients.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_buildkit::pb;
use shoal_proto::syntax::{boolean, csv};
use shoal_proto::time::Timestamp;

use super::platform;
use crate::Error;

/// Option for clients that expect the rules of Docker's classic builder for the files of the context.
pub const CLASSIC: &str = "shoal.classic";

/// What a client asks for beside the Dockerfile.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Options {
    pub(crate) arguments: BTreeMap<String, String>,
    pub(crate) labels: BTreeMap<String, String>,
    /// Stage to build; empty for the last one.
    pub(crate) target: String,
    /// Empty if the client names none.
    pub(crate) platforms: Vec<pb::Platform>,
    /// Whether the result is a list of images, and the names of steps begin with the platform.
    pub(crate) is_multi_platform: bool,
    /// See [`CLASSIC`].
    pub(crate) is_classic: bool,
    /// Stages that run without the cache. An empty list means all of them.
    pub(crate) no_cache: Option<Vec<String>>,
    pub(crate) hosts: Vec<pb::HostIp>,
    pub(crate) ulimits: Vec<pb::Ulimit>,
    /// Size of `/dev/shm` in bytes; 0 for the default.
    pub(crate) shm_size: i64,
    pub(crate) cgroup_parent: String,
    pub(crate) network: pb::NetMode,
    pub(crate) hostname: String,
    pub(crate) devices: Vec<pb::CdiDevice>,
    pub(crate) resources: Option<pb::LinuxResources>,
    /// Prefix of the names of cache mounts.
    pub(crate) cache_namespace: String,
    /// `default`, `pull` or `local`.
    pub(crate) resolve_mode: String,
    /// `SOURCE_DATE_EPOCH`.
    pub(crate) epoch: Option<Timestamp>,
    /// `BUILDKIT_DOCKERFILE_CHECK`, which replaces the directive `check`.
    pub(crate) check: Option<String>,
}

impl Options {
    pub(crate) fn parse(options: &BTreeMap<String, String>) -> Result<Self, Error> {
        let text = |name: &str| options.get(name).map(String::as_str).unwrap_or_default();
        let argument = |name: &str| text(&format!("build-arg:{name}"));
        let with_prefix = |prefix: &str| -> BTreeMap<String, String> {
            let options = options.iter();
            let options = options.filter_map(|(name, value)| {
                let name = name.strip_prefix(prefix)?;
                Some((name.to_owned(), value.clone()))
            });
            options.collect()
        };

        let platforms = csv::lenient_fields(text("platform"));
        let platforms: Vec<_> = platforms
            .iter()
            .map(|name| platform::parse(name))
            .collect::<Result<_, _>>()?;
        let no_cache = options
            .get("no-cache")
            .map(|stages| csv::lenient_fields(stages));

        Ok(Self {
            is_multi_platform: multi_platform(
                [argument("BUILDKIT_MULTI_PLATFORM"), text("multi-platform")],
                platforms.len(),
            )?,
            platforms,
            is_classic: options.contains_key(CLASSIC),
            arguments: with_prefix("build-arg:"),
            labels: with_prefix("label:"),
            target: text("target").to_owned(),
            no_cache,
            hosts: parse_all(text("add-hosts"), host)?,
            ulimits: parse_all(text("ulimit"), ulimit)?,
            shm_size: number("shm-size", text("shm-size"))?,
            cgroup_parent: text("cgroup-parent").to_owned(),
            network: network(text("force-network-mode"))?,
            hostname: match argument("BUILDKIT_SANDBOX_HOSTNAME") {
                "" => text("hostname").to_owned(),
                name => name.to_owned(),
            },
            devices: parse_all(text("device"), device)?,
            resources: resources(options)?,
            cache_namespace: argument("BUILDKIT_CACHE_MOUNT_NS").to_owned(),
            resolve_mode: resolve_mode(text("image-resolve-mode"))?,
            epoch: epoch(argument("SOURCE_DATE_EPOCH"))?,
            check: options.get("build-arg:BUILDKIT_DOCKERFILE_CHECK").cloned(),
        })
    }

    /// Returns whether a stage runs without the cache.
    pub(crate) fn ignores_cache(&self, stage: &str) -> bool {
        self.no_cache.as_ref().is_some_and(|stages| {
            stages.is_empty() || stages.iter().any(|name| name.eq_ignore_ascii_case(stage))
        })
    }
}

fn parse_all<T>(line: &str, parse: fn(&str) -> Result<T, Error>) -> Result<Vec<T>, Error> {
    csv::lenient_fields(line)
        .iter()
        .map(|field| parse(field))
        .collect()
}

fn number<T: std::str::FromStr + Default>(name: &str, text: &str) -> Result<T, Error> {
    if text.is_empty() {
        return Ok(T::default());
    }
    let number = text.parse();
    number.map_err(|_| Error::new(format!("invalid {name} {text:?}: it must be a number")))
}

fn host(text: &str) -> Result<pb::HostIp, Error> {
    let (name, address) = text
        .split_once('=')
        .ok_or_else(|| Error::new(format!("invalid host {text:?}: it must be name=address")))?;
    let address: IpAddr = address
        .parse()
        .map_err(|_| Error::new(format!("invalid address {address:?} of the host {name:?}")))?;
    Ok(pb::HostIp {
        host: name.to_lowercase(),
        ip: address.to_string(),
    })
}

fn ulimit(text: &str) -> Result<pb::Ulimit, Error> {
    let invalid = || {
        Error::new(format!(
            "invalid ulimit {text:?}: it must be name=soft[:hard]"
        ))
    };
    let (name, limits) = text.split_once('=').ok_or_else(invalid)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let soft: i64 = soft.parse().map_err(|_| invalid())?;
    let hard: i64 = hard.parse().map_err(|_| invalid())?;
    if hard != -1 && (soft == -1 || soft > hard) {
        return Err(Error::new(format!(
            "invalid ulimit {text:?}: the soft limit is above the hard limit"
        )));
    }
    Ok(pb::Ulimit {
        name: name.to_owned(),
        soft,
        hard,
    })
}

fn device(name: &str) -> Result<pb::CdiDevice, Error> {
    if name.is_empty() {
        return Err(Error::new("invalid device: its name is empty"));
    }
    Ok(pb::CdiDevice {
        name: name.to_owned(),
        optional: false,
    })
}

/// Limits of the steps, with the names of the flags of `docker build`.
fn resources(options: &BTreeMap<String, String>) -> Result<Option<pb::LinuxResources>, Error> {
    fn get<T: std::str::FromStr + Default>(
        options: &BTreeMap<String, String>,
        name: &str,
    ) -> Result<T, Error> {
        let text = options.get(name).map(String::as_str);
        number(name, text.unwrap_or_default())
    }
    let text = |name: &str| options.get(name).cloned().unwrap_or_default();
    let resources = pb::LinuxResources {
        memory: get(options, "memory")?,
        memory_swap: get(options, "memory-swap")?,
        cpu_shares: get(options, "cpu-shares")?,
        cpu_period: get(options, "cpu-period")?,
        cpu_quota: get(options, "cpu-quota")?,
        cpuset_cpus: text("cpuset-cpus"),
        cpuset_mems: text("cpuset-mems"),
    };
    Ok((resources != pb::LinuxResources::default()).then_some(resources))
}

fn network(text: &str) -> Result<pb::NetMode, Error> {
    match text {
        "" | "sandbox" => Ok(pb::NetMode::Unset),
        "host" => Ok(pb::NetMode::Host),
        "none" => Ok(pb::NetMode::None),
        other => Err(Error::new(format!(
            "network mode {other:?} is not supported by builds: use default, host or none"
        ))),
    }
}

fn resolve_mode(text: &str) -> Result<String, Error> {
    match text {
        "" => Ok("default".to_owned()),
        "default" | "pull" | "local" => Ok(text.to_owned()),
        other => Err(Error::new(format!("invalid image-resolve-mode: {other}"))),
    }
}

/// Parses the seconds since 1970 of `SOURCE_DATE_EPOCH`.
pub(super) fn epoch(text: &str) -> Result<Option<Timestamp>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let seconds = text.parse().map_err(|_| {
        Error::new(format!(
            "invalid SOURCE_DATE_EPOCH {text:?}: it must be the seconds since 1970"
        ))
    })?;
    Ok(Some(Timestamp::from_seconds(seconds)))
}

fn multi_platform(options: [&str; 2], platforms: usize) -> Result<bool, Error> {
    let Some(option) = options.into_iter().find(|option| !option.is_empty()) else {
        return Ok(platforms > 1);
    };
    let is_wanted = boolean::parse(option).ok_or_else(|| {
        Error::new(format!(
            "invalid boolean value for multi-platform: {option:?}"
        ))
    })?;
    if !is_wanted && platforms > 1 {
        return Err(Error::new(
            "multi-platform is false, but the build is for several platforms",
        ));
    }
    Ok(is_wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &[(&str, &str)]) -> Result<Options, Error> {
        let options = options.iter();
        Options::parse(
            &options
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        )
    }

    #[test]
    fn options_of_clients_are_read() {
        let options = parse(&[
            ("add-hosts", "A=1.2.3.4,b=::1"),
            ("ulimit", "nofile=10:20,core=0"),
            ("shm-size", "1024"),
            ("no-cache", "one,two"),
            ("platform", "linux/amd64,linux/arm64/v8"),
            ("build-arg:SOURCE_DATE_EPOCH", "7"),
            ("label:a", "b"),
            ("cpuset-cpus", "0-1"),
        ])
        .unwrap();
        let hosts: Vec<_> = options
            .hosts
            .iter()
            .map(|host| (&*host.host, &*host.ip))
            .collect();
        assert_eq!(hosts, [("a", "1.2.3.4"), ("b", "::1")]);
        assert_eq!((options.ulimits[0].soft, options.ulimits[0].hard), (10, 20));
        assert_eq!((options.ulimits[1].soft, options.ulimits[1].hard), (0, 0));
        assert!(options.ignores_cache("TWO") && !options.ignores_cache("three"));
        assert!(options.is_multi_platform);
        assert_eq!(options.epoch, Some(Timestamp::from_seconds(7)));
        assert_eq!(options.labels["a"], "b");
        assert_eq!(options.resources.unwrap().cpuset_cpus, "0-1");
        assert!(parse(&[("no-cache", "")]).unwrap().ignores_cache("any"));
    }

    #[test]
    fn invalid_options_are_named() {
        for (name, value) in [
            ("add-hosts", "a"),
            ("add-hosts", "a=b"),
            ("ulimit", "nofile"),
            ("ulimit", "nofile=20:10"),
            ("shm-size", "1m"),
            ("force-network-mode", "mine"),
            ("image-resolve-mode", "never"),
            ("platform", "no/such/thing/here"),
            ("multi-platform", "perhaps"),
            ("build-arg:SOURCE_DATE_EPOCH", "yesterday"),
        ] {
            let error = parse(&[(name, value)]).unwrap_err();
            let last = value.rsplit('=').next().unwrap();
            assert!(error.message.contains(last), "{name}: {error}");
        }
        let error = parse(&[
            ("platform", "linux/amd64,linux/arm64"),
            ("multi-platform", "0"),
        ]);
        assert!(error.is_err());
    }
}
