//! Applies the daemon's defaults to containers whose configuration does not set a value.

use shoal_proto::error::{Failure, chain};
use shoal_runtime::seccomp::Filter;
use shoal_runtime::spec::{SeccompChoice, UlimitInput, rlimits};

use crate::container::logs::log_source;
use crate::container::validate;
use crate::container::validate::logging::LogOptions;
use crate::container::validate::security::Security;
use shoal_host::options::{ContainerDefaults, EngineOptions};
use shoal_model::{ContainerConfig, HostConfig, Ulimit};

const JSON_FILE: &str = "json-file";

/// Returns the log driver for containers that do not select one.
pub(crate) fn log_driver(options: &EngineOptions) -> &str {
    let kind = options.containers.log.kind.as_str();
    if kind.is_empty() { JSON_FILE } else { kind }
}

/// Fills in the defaults that are stored with the container at its creation. The
/// other defaults (init, name servers, seccomp, privileges, ulimits) are applied at each start.
pub(crate) fn fill_in(defaults: &ContainerDefaults, host: &mut HostConfig) {
    let default_driver = if defaults.log.kind.is_empty() {
        JSON_FILE
    } else {
        &defaults.log.kind
    };

    if host.log_config.kind.is_empty() {
        default_driver.clone_into(&mut host.log_config.kind);
    }
    let is_default = host.log_config.kind == default_driver;
    let has_cache = validate::logging::is_remote(&host.log_config.kind);
    for (name, value) in &defaults.log.config {
        if is_default || has_cache && name.starts_with("cache-") {
            host.log_config
                .config
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }
    }

    for (mine, default) in [
        (&mut host.ipc_mode, &defaults.ipc_mode),
        (&mut host.cgroupns_mode, &defaults.cgroupns_mode),
    ] {
        if mine.is_empty() {
            mine.clone_from(default);
        }
    }

    if host.shm_size == 0 {
        host.shm_size = defaults.shm_size_bytes;
    }
}

/// Returns the container's own ulimits, and the daemon's for all other resources.
pub(crate) fn ulimits(defaults: &ContainerDefaults, host: &HostConfig) -> Option<Vec<Ulimit>> {
    let mut all = host.ulimits.clone();
    for limit in &defaults.ulimits {
        if !all
            .iter()
            .flatten()
            .any(|own| own.name.eq_ignore_ascii_case(&limit.name))
        {
            all.get_or_insert_default().push(limit.clone());
        }
    }
    all
}

pub(crate) fn ulimit_input(limit: &Ulimit) -> UlimitInput {
    UlimitInput {
        name: limit.name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    }
}

/// Checks that a container with the daemon's defaults would be valid. If not, returns the error
/// that creating such a container would return.
pub(crate) fn check(options: &EngineOptions) -> Result<(), Failure> {
    let mut host = HostConfig::default();
    fill_in(&options.containers, &mut host);
    host.ulimits = ulimits(&options.containers, &host);
    host.dns = Some(options.containers.dns.clone());
    host.runtime.clone_from(&options.default_runtime);
    validate::host_config(options, &ContainerConfig::default(), &host).map(|_| ())
}

/// Checks the defaults that only the start of a container reads. The error names the daemon's
/// option.
pub(crate) fn check_start(defaults: &ContainerDefaults) -> Result<(), Failure> {
    let invalid = |option: &str, cause: String| Failure::invalid(format!("{option}: {cause}"));
    let mut host = HostConfig::default();
    fill_in(defaults, &mut host);

    let limits = Vec::from_iter(defaults.ulimits.iter().map(ulimit_input));
    rlimits(&limits).map_err(|error| invalid("default-ulimits", chain(&error)))?;
    if let SeccompChoice::Profile(profile) = Security::read(defaults, &host)?.seccomp {
        Filter::compile(&profile, &[])
            .map_err(|error| invalid("seccomp-profile", chain(&error)))?;
    }
    let log = LogOptions::read(&host.log_config)?;
    log_source::check_syntax(&log).map_err(|failure| invalid("log-opts", failure.message))
}

/// Logs the error of [`check_start`]. Containers that run already, or have their own settings,
/// still need a daemon.
pub(crate) fn warn_of_start(defaults: &ContainerDefaults) {
    if let Err(failure) = check_start(defaults) {
        tracing::warn!(
            error = failure.message,
            "containers cannot start with the daemon's defaults"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_host::options::SeccompDefault;
    use shoal_model::LogConfig;

    fn ulimit(name: &str, soft: i64) -> Ulimit {
        Ulimit {
            name: name.to_owned(),
            soft,
            hard: 100,
        }
    }

    fn log(kind: &str, options: &[(&str, &str)]) -> LogConfig {
        let config = options
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        LogConfig {
            kind: kind.to_owned(),
            config,
        }
    }

    #[test]
    fn defaults_with_which_no_container_starts_are_named() {
        let refuses = |option: &str, change: &dyn Fn(&mut ContainerDefaults)| {
            let mut defaults = ContainerDefaults::default();
            check_start(&defaults).unwrap();
            change(&mut defaults);
            let message = check_start(&defaults).unwrap_err().message;
            assert!(message.starts_with(option), "{message}");
        };
        for limit in [ulimit("nofiles", 1), ulimit("nofile", 101)] {
            refuses("default-ulimits", &|all| all.ulimits.push(limit.clone()));
        }
        for option in [("env-regex", "("), ("labels-regex", "["), ("tag", "{{.ID")] {
            refuses("log-opts", &|all| all.log = log("", &[option]));
        }
        let profile = SeccompDefault::Profile {
            path: "/p.json".into(),
            text: r#"{"defaultAction": "SCMP_ACT_NOTIFY"}"#.to_owned(),
        };
        refuses("seccomp-profile", &|all| all.seccomp = profile.clone());
    }

    #[test]
    fn container_settings_override_defaults() {
        let defaults = ContainerDefaults {
            log: log("", &[("max-size", "1m"), ("max-file", "3")]),
            ulimits: vec![ulimit("nofile", 10), ulimit("core", 0)],
            shm_size_bytes: 1 << 20,
            ipc_mode: "shareable".to_owned(),
            ..ContainerDefaults::default()
        };
        let mut host = HostConfig {
            log_config: log("json-file", &[("max-file", "7")]),
            ulimits: Some(vec![ulimit("noFile", 20)]),
            ipc_mode: "host".to_owned(),
            ..HostConfig::default()
        };
        fill_in(&defaults, &mut host);
        assert_eq!(
            host.log_config,
            log("json-file", &[("max-size", "1m"), ("max-file", "7")])
        );
        assert_eq!(host.ulimits, Some(vec![ulimit("noFile", 20)]));
        assert_eq!(
            ulimits(&defaults, &host),
            Some(vec![ulimit("noFile", 20), ulimit("core", 0)])
        );
        assert_eq!((host.ipc_mode.as_str(), host.shm_size), ("host", 1 << 20));

        let plain = HostConfig {
            ulimits: Some(Vec::new()),
            ..HostConfig::default()
        };
        assert_eq!(
            ulimits(&ContainerDefaults::default(), &plain),
            Some(Vec::new()),
            "an empty list stays an empty list"
        );

        let mut silent = HostConfig {
            log_config: log("none", &[]),
            ..HostConfig::default()
        };
        fill_in(&defaults, &mut silent);
        assert_eq!(
            silent.log_config,
            log("none", &[]),
            "options of the default driver do not apply to another driver"
        );
    }

    #[test]
    fn invalid_defaults_are_refused() {
        let refused = |containers: ContainerDefaults| {
            check(&EngineOptions {
                containers,
                ..EngineOptions::default()
            })
            .expect_err("refused")
            .message
        };
        let unknown = refused(ContainerDefaults {
            log: log("carrier-pigeon", &[]),
            ..Default::default()
        });
        assert!(unknown.contains("carrier-pigeon"), "{unknown}");

        let option = refused(ContainerDefaults {
            log: log("", &[("colour", "red")]),
            ..Default::default()
        });
        assert!(option.contains("colour"), "{option}");

        let seccomp = SeccompDefault::Profile {
            path: "/p.json".into(),
            text: "{".to_owned(),
        };
        let profile = refused(ContainerDefaults {
            seccomp,
            ..Default::default()
        });
        assert!(profile.contains("seccomp"), "{profile}");
        assert!(
            check(&EngineOptions {
                default_runtime: "nowhere".to_owned(),
                ..Default::default()
            })
            .is_err()
        );
        assert!(check(&EngineOptions::default()).is_ok());
    }
}
