//! The request from which all containers of a service are created.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::container::dependency_label;
use super::json::{compact, extend, hash, push};
use super::{Container, files, host, label, mounts, networking};
use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::{Environment, Healthcheck, Service};

/// The objects of the daemon that the containers of a service depend on.
#[derive(Debug, Clone, Copy)]
pub struct Surroundings<'a> {
    pub image_id: &'a str,
    /// The ids of the project's own networks, by their names.
    pub network_ids: &'a BTreeMap<String, String>,
    /// The containers of the project, in the order of their numbers.
    pub containers: &'a [Container],
}

/// A template is made in two steps. [`Template::new`] needs only the files, so their errors show
/// before anything changes. [`Template::resolve`] follows when the objects exist that the service
/// refers to.
#[derive(Debug, Clone)]
pub struct Template<'a> {
    project: &'a Project,
    pub name: &'a str,
    pub service: &'a Service,
    /// The body for `POST /containers/create`. The keys `restart`, `expose` and `security_opt` have
    /// the syntax of flags of `run`, so the command line adds them with its parsers.
    pub request: Value,
    pub warnings: Vec<Diagnostic>,
}

impl<'a> Template<'a> {
    pub fn new(project: &'a Project, name: &'a str) -> Result<Self> {
        let service = project.service(name)?;
        files::inline_files(project, name)?;

        let mut warnings = Vec::new();
        let mut host = host::config(service);
        mounts::add(&mut host, project, name)?;
        for mount in files::mounts(project, name, &mut warnings)? {
            push(&mut host["Mounts"], mount);
        }

        let mut request = process(service);
        request["Image"] = project.image_of(name).into();
        request["HostConfig"] = host;
        networking::add(&mut request, project, name)?;
        Ok(Self {
            project,
            name,
            service,
            request,
            warnings,
        })
    }

    /// Returns the restart policy in the form of `run --restart`. `deploy.restart_policy` wins.
    pub fn restart_policy(&self) -> Result<String> {
        let Some(policy) = &self.service.deploy.restart_policy else {
            return Ok(self.service.restart.clone().unwrap_or_default());
        };
        let attempts = policy.max_attempts.unwrap_or_default();
        match policy.condition.as_deref().unwrap_or("any") {
            "none" | "no" => Ok("no".to_owned()),
            "unless-stopped" => Ok("unless-stopped".to_owned()),
            "any" | "always" if attempts == 0 => Ok("always".to_owned()),
            // The daemon counts attempts only with this policy.
            "any" | "always" | "on-failure" => Ok(format!("on-failure:{attempts}")),
            _ => Err(self.project.diagnostic(
                &[
                    "services",
                    self.name,
                    "deploy",
                    "restart_policy",
                    "condition",
                ],
                "expected none, on-failure or any",
            )),
        }
    }

    /// Returns the services whose containers must exist before [`Template::resolve`].
    pub fn references(&self) -> Vec<&'a str> {
        let service = self.service;
        let modes = [&service.network_mode, &service.ipc, &service.pid];
        let joined = modes
            .into_iter()
            .filter_map(|mode| mode.as_ref()?.strip_prefix("service:"));
        let sources = service
            .volumes_from
            .iter()
            .filter(|entry| !entry.starts_with("container:"));
        let named = sources
            .chain(&service.links)
            .filter_map(|entry| entry.split(':').next());
        joined.chain(named).collect()
    }

    /// Replaces the names of other services by their containers, and adds the project's labels.
    pub fn resolve(mut self, surroundings: Surroundings<'_>) -> Result<Self> {
        self.join(surroundings.containers)?;
        networking::add_links(&mut self.request, self.service, surroundings.containers);

        let mut inputs = vec![self.request.clone(), surroundings.image_id.into()];
        for network in self.own_networks() {
            inputs.push(json!(surroundings.network_ids.get(network)));
        }
        for file in files::inline_files(self.project, self.name)? {
            inputs.push(json!([file.path, file.content, file.owner, file.mode]));
        }
        inputs.extend(files::copies(self.project, self.name)?);
        inputs.push(json!([self.service.container_name, self.service.platform]));

        // The hash does not cover these labels, so another override file or dependency alone
        // replaces no container.
        let project = self.project;
        let paths = Vec::from_iter(project.files.iter().map(|path| path.to_string_lossy()));
        for (name, value) in [
            (label::PROJECT, project.name.clone()),
            (label::SERVICE, self.name.to_owned()),
            (label::CONFIG_HASH, hash(&inputs.into())),
            (label::IMAGE, surroundings.image_id.to_owned()),
            (label::DEPENDS_ON, dependency_label(self.service)),
            (label::WORKING_DIR, project.directory.display().to_string()),
            (label::CONFIG_FILES, paths.join(",")),
        ] {
            self.request["Labels"][name] = value.into();
        }
        Ok(self)
    }

    /// Names the containers whose namespaces and volumes the service shares.
    fn join(&mut self, containers: &[Container]) -> Result<()> {
        let first_of = |other: &str, key: &str| {
            let found = containers.iter().find(|one| one.is_replica_of(other));
            found.map(|container| &container.id).ok_or_else(|| {
                let message = format!("the service {other} has no container");
                self.project
                    .diagnostic(&["services", self.name, key], message)
            })
        };

        let host = &mut self.request["HostConfig"];
        for (key, field, mode) in [
            ("network_mode", "NetworkMode", &self.service.network_mode),
            ("ipc", "IpcMode", &self.service.ipc),
            ("pid", "PidMode", &self.service.pid),
        ] {
            if let Some(other) = mode.as_ref().and_then(|mode| mode.strip_prefix("service:")) {
                host[field] = format!("container:{}", first_of(other, key)?).into();
            }
        }
        for entry in &self.service.volumes_from {
            let source = match entry.split_once(':').unwrap_or((entry, "rw")) {
                ("container", rest) => rest.to_owned(),
                (other, mode) => format!("{}:{mode}", first_of(other, "volumes_from")?),
            };
            push(&mut host["VolumesFrom"], source.into());
        }
        Ok(())
    }

    /// Returns the names of the service's networks that are not external. A worker knows an external
    /// overlay network only while a container uses it, so such a network cannot be compared.
    fn own_networks(&self) -> impl Iterator<Item = &str> {
        let keys = self.service.networks.keys();
        keys.filter_map(|key| self.project.networks.get(key))
            .filter(|network| !network.external)
            .map(|network| network.name.as_str())
    }

    /// Returns whether a container was created from an equal template, and is still usable.
    pub(super) fn matches(&self, container: &Container) -> bool {
        self.request["Labels"][label::CONFIG_HASH] == container.label(label::CONFIG_HASH)
            && container.state != "dead"
            && self
                .own_networks()
                .all(|name| container.is_on_network(name))
    }

    pub fn container_name(&self, number: u32) -> String {
        let generated = || format!("{}-{}-{number}", self.project.name, self.name);
        self.service
            .container_name
            .clone()
            .unwrap_or_else(generated)
    }

    /// Returns the request for the replica with this number.
    pub fn replica(&self, number: u32) -> Value {
        let mut request = self.request.clone();
        request["Labels"][label::ONE_OFF] = "False".into();
        request["Labels"][label::NUMBER] = number.to_string().into();
        request
    }

    /// Returns the request for a container of `compose run`.
    pub fn one_off(mut self) -> Value {
        self.request["Labels"][label::ONE_OFF] = "True".into();
        self.request
    }
}

/// Returns variables in the API's form. A name without a value removes the variable of the image.
pub fn variables(environment: &Environment) -> Vec<String> {
    let entry = |(name, value): (&String, &Option<String>)| match value {
        Some(value) => format!("{name}={value}"),
        None => name.clone(),
    };
    environment.iter().map(entry).collect()
}

fn process(service: &Service) -> Value {
    let mut request = compact(json!({
        "AttachStderr": true,
        "AttachStdout": true,
        "Domainname": service.domainname,
        "Env": variables(&service.environment),
        "Healthcheck": service.healthcheck.as_ref().map(healthcheck),
        "Hostname": service.hostname,
        "Labels": service.labels,
        "OpenStdin": service.stdin_open,
        "StopSignal": service.stop_signal,
        "StopTimeout": service.stop_grace_period.map(|time| nanos(time).div_ceil(1_000_000_000)),
        "Tty": service.tty,
        "User": service.user,
        "WorkingDir": service.working_dir,
    }));
    // An empty list differs from an absent one here.
    for (field, words) in [
        ("Cmd", &service.command),
        ("Entrypoint", &service.entrypoint),
    ] {
        if let Some(words) = words {
            request[field] = json!(words);
        }
    }
    request
}

fn healthcheck(check: &Healthcheck) -> Value {
    let mut settings = compact(json!({
        "Test": check.test,
        "Interval": check.interval.map(nanos),
        "Retries": check.retries,
        "StartInterval": check.start_interval.map(nanos),
        "StartPeriod": check.start_period.map(nanos),
        "Timeout": check.timeout.map(nanos),
    }));
    if check.disable {
        extend(&mut settings, json!({"Test": ["NONE"]}));
    }
    settings
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
