//! The container of a service's tasks.

use shoal_api_types::{ContainerSpec, DnsConfig, HealthConfig, Ulimit, capability};

use super::{Converter, nanoseconds, text};
use crate::diagnostic::Result;
use crate::model::{self, Environment, Healthcheck, Service};

impl Converter<'_> {
    pub(super) fn container(&self) -> Result<ContainerSpec> {
        let service = self.service;
        let (capability_add, capability_drop) =
            capability::effective(&service.cap_add, &service.cap_drop);
        let hosts = service
            .extra_hosts
            .iter()
            .filter_map(|host| host.split_once('='));

        Ok(ContainerSpec {
            image: self.project.image_of(self.key),
            labels: service.labels.clone(),
            command: entrypoint(service),
            args: service.command.clone().unwrap_or_default(),
            hostname: text(&service.hostname),
            env: environment(&service.environment),
            dir: text(&service.working_dir),
            user: text(&service.user),
            groups: service.group_add.clone(),
            privileges: None,
            init: service.init,
            stop_signal: text(&service.stop_signal),
            tty: service.tty,
            open_stdin: service.stdin_open,
            read_only: service.read_only,
            mounts: self.mounts()?,
            stop_grace_period: service.stop_grace_period.map(nanoseconds),
            healthcheck: service.healthcheck.as_ref().map(healthcheck),
            hosts: hosts
                .map(|(name, address)| format!("{address} {name}"))
                .collect(),
            dns_config: dns(service),
            secrets: self.secrets()?,
            configs: self.configs()?,
            isolation: text(&service.isolation),
            sysctls: service.sysctls.clone(),
            capability_add,
            capability_drop,
            ulimits: service.ulimits.iter().map(ulimit).collect(),
            oom_score_adj: service.oom_score_adj.unwrap_or(0),
        })
    }
}

fn entrypoint(service: &Service) -> Vec<String> {
    match service.entrypoint.as_deref() {
        // In the API, an empty list keeps the entry point of the image, and an empty word clears it.
        Some([]) => vec![String::new()],
        words => words.unwrap_or_default().to_vec(),
    }
}

fn environment(variables: &Environment) -> Vec<String> {
    let mut entries = Vec::new();
    for (name, value) in variables {
        entries.push(match value {
            Some(value) => format!("{name}={value}"),
            None => name.clone(),
        });
    }
    // Docker sorts whole entries, so `A1=` comes before `A=`.
    entries.sort();
    entries
}

fn healthcheck(check: &Healthcheck) -> HealthConfig {
    if check.disable {
        return HealthConfig {
            test: Some(vec!["NONE".to_owned()]),
            ..HealthConfig::default()
        };
    }
    HealthConfig {
        test: Some(check.test.clone()).filter(|test| !test.is_empty()),
        interval: check.interval.map_or(0, nanoseconds),
        timeout: check.timeout.map_or(0, nanoseconds),
        start_period: check.start_period.map_or(0, nanoseconds),
        start_interval: check.start_interval.map_or(0, nanoseconds),
        retries: check.retries.unwrap_or(0).try_into().unwrap_or(i64::MAX),
    }
}

fn dns(service: &Service) -> Option<DnsConfig> {
    let config = DnsConfig {
        nameservers: service.dns.clone(),
        search: service.dns_search.clone(),
        options: service.dns_opt.clone(),
    };
    (config != DnsConfig::default()).then_some(config)
}

fn ulimit((name, limit): (&String, &model::Ulimit)) -> Ulimit {
    Ulimit {
        name: name.clone(),
        hard: limit.hard,
        soft: limit.soft,
    }
}
