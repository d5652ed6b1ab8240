//! The checks of the specs of services.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_proto::spec::{LogDriver, MountKind, ServiceMode, VolumeAffinity};

use super::passwords::name_if_password;
use super::{Cluster, Service};
use crate::check::{
    Check, SERVICE_LIMITS, SERVICE_LOGS, SERVICE_PASSWORD, SERVICE_PRIVILEGED, SERVICE_SOCKET,
    SERVICE_VOLUME,
};
use crate::finding::{Finding, Object};
use crate::host::is_unlimited;
use crate::shell::quote;

const USUAL_SOCKETS: [&str; 2] = ["/run/docker.sock", "/run/shoal/shoal.sock"];
const LONGEST_SECRET_NAME: usize = 64;
const SUGGESTED_MEMORY_MIB: u64 = 1024;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut sockets = BTreeSet::from(USUAL_SOCKETS.map(PathBuf::from));
    let mut default_logs = Vec::new();
    for (_, answer) in cluster.answers() {
        sockets.extend(answer.sockets.iter().map(|path| without_var(path)));
        if !default_logs.contains(&answer.default_log) {
            default_logs.push(answer.default_log.clone());
        }
    }

    let mut findings = Vec::new();
    for service in &cluster.services {
        findings.extend(service.check_privileges());
        findings.extend(service.check_sockets(&sockets));
        findings.extend(service.check_passwords());
        findings.extend(service.check_volumes());
        if service.spec.mode != (ServiceMode::Replicated { replicas: 0 }) {
            findings.extend(service.check_limits());
            findings.extend(service.check_logs(cluster, &default_logs));
        }
    }
    findings
}

/// Resolves the link `/var/run`.
fn without_var(path: &Path) -> PathBuf {
    Path::new("/run").join(path.strip_prefix("/var/run").unwrap_or(path))
}

impl Service {
    /// Returns a finding that `service update` cures with these flags.
    fn found(&self, check: Check, detail: &str, flags: &str) -> Finding {
        let cure = format!("shoal service update {flags} {}", quote(&self.spec.name));
        check.found(&Object::new("service", &self.spec.name), detail, cure)
    }

    fn check_privileges(&self) -> Vec<Finding> {
        let container = &self.spec.task.container;
        let mut findings = Vec::new();
        if container.host.as_ref().is_some_and(|host| host.privileged) {
            findings.push(self.found(SERVICE_PRIVILEGED, "privileged", "--privileged=false"));
        }

        for added in &container.capability_add {
            let flags = match added.to_ascii_uppercase().trim_start_matches("CAP_") {
                "ALL" => "--cap-add RESET".to_owned(),
                name @ ("SYS_ADMIN" | "SYS_MODULE") => format!("--cap-drop {name}"),
                _ => continue,
            };
            findings.push(self.found(SERVICE_PRIVILEGED, &format!("capability {added}"), &flags));
        }
        findings
    }

    fn check_sockets(&self, sockets: &BTreeSet<PathBuf>) -> Vec<Finding> {
        let mounts = self.spec.task.container.mounts.iter();
        let mut findings = Vec::new();
        for mount in mounts.filter(|mount| mount.kind == MountKind::Bind) {
            let source = without_var(Path::new(&mount.source));
            if sockets.iter().any(|socket| socket.starts_with(&source)) {
                let flags = format!("--mount-rm {}", quote(&mount.target));
                findings.push(self.found(SERVICE_SOCKET, &mount.source, &flags));
            }
        }
        findings
    }

    fn check_passwords(&self) -> Vec<Finding> {
        let variables = self.spec.task.container.env.iter();
        let mut findings = Vec::new();
        for name in variables.filter_map(|variable| name_if_password(variable)) {
            let secret = secret_name(&self.spec.name, name);
            let file = quote(&format!("{name}_FILE=/run/secrets/{secret}"));
            let flags = format!(
                "--secret-add {secret} --env-rm={} --env-add={file}",
                quote(name)
            );

            let mut finding = self.found(SERVICE_PASSWORD, name, &flags);
            finding.cure = format!("shoal secret create {secret} - && {}", finding.cure);
            findings.push(finding);
        }
        findings
    }

    fn check_volumes(&self) -> Option<Finding> {
        let volume = self.spec.task.container.local_volumes().next()?;
        let may_leave = self.can_move
            && self.spec.mode == ServiceMode::Replicated { replicas: 1 }
            && self.spec.volume_affinity != Some(VolumeAffinity::Required);

        let detail = format!("volume {}", volume.source);
        may_leave.then(|| self.found(SERVICE_VOLUME, &detail, "--volume-affinity required"))
    }

    /// The suggested limits are never below the reservations.
    fn check_limits(&self) -> Option<Finding> {
        let resources = &self.spec.task.resources;
        let reserved_mib = resources
            .reservations
            .memory_bytes
            .unsigned_abs()
            .div_ceil(1 << 20);
        let reserved_cpus = resources
            .reservations
            .nano_cpus
            .unsigned_abs()
            .div_ceil(1_000_000_000);
        let memory = format!("--limit-memory {}M", reserved_mib.max(SUGGESTED_MEMORY_MIB));
        let cpu = format!("--limit-cpu {}", reserved_cpus.max(1));

        let (missing, flags) = match (resources.limits.memory_bytes, resources.limits.nano_cpus) {
            (0, 0) => ("memory and CPU", format!("{memory} {cpu}")),
            (0, _) => ("memory", memory),
            (_, 0) => ("CPU", cpu),
            _ => return None,
        };
        Some(self.found(SERVICE_LIMITS, &format!("no limit for {missing}"), &flags))
    }

    fn check_logs(&self, cluster: &Cluster, defaults: &[LogDriver]) -> Option<Finding> {
        let own = self.spec.task.log_driver.as_ref();
        let chosen = own.or(cluster.spec.default_log_driver.as_ref());
        if !defaults.iter().any(|default| is_unlimited(chosen, default)) {
            return None;
        }

        // The flag `--log-driver` would drop the other options of the service's own driver.
        let driver = if own.is_some() {
            ""
        } else {
            "--log-driver json-file "
        };
        let flags = format!("{driver}--log-opt max-size=20m --log-opt max-file=5");
        Some(self.found(SERVICE_LOGS, "", &flags))
    }
}

/// Returns a valid name for the secret that replaces a variable.
fn secret_name(service: &str, variable: &str) -> String {
    let name = format!("{service}-{variable}").to_ascii_lowercase();
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    name[name.len().saturating_sub(LONGEST_SECRET_NAME)..]
        .trim_matches('-')
        .to_owned()
}
