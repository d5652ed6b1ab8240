//! The checks of the specs of services.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_proto::extension::host::PRIVILEGED;
use shoal_proto::extension::{Extended, VOLUME_AFFINITY, VOLUME_SHARE, misplaced};
use shoal_proto::object::stack::REPEATED_LABEL;
use shoal_proto::spec::{LogDriver, MountKind, ServiceSpec, VolumeAffinity};

use super::passwords::name_if_password;
use super::stack_file::{key, nested, removal, service_key, settings};
use super::{Cluster, Service};
use crate::check::{
    Check, SERVICE_FAILOVER, SERVICE_LABEL, SERVICE_LIMITS, SERVICE_LOGS, SERVICE_PASSWORD,
    SERVICE_PRIVILEGED, SERVICE_REPEATED_LABEL, SERVICE_SOCKET, SERVICE_SPLIT_VOLUME,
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
        findings.extend(service.check_misplaced_settings());
        findings.extend(service.check_repeated_labels());
        findings.extend(service.check_failover());
        findings.extend(service.check_split_volume());
        if !service.spec.mode.is_stopped() {
            findings.extend(service.check_limits(cluster));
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
    /// Returns a finding that `service update` cures with `flags`, and a stack's file with `keys` of the service.
    pub(super) fn found(&self, check: Check, detail: &str, flags: &str, keys: &str) -> Finding {
        let cure = format!("shoal service update {flags} {}", quote(&self.spec.name));
        Finding {
            file_cure: service_key(&self.spec).map(|name| nested(&["services", name], keys)),
            ..check.found(&Object::new("service", &self.spec.name), detail, cure)
        }
    }

    fn check_privileges(&self) -> Vec<Finding> {
        let container = &self.spec.task.container;
        let mut findings = Vec::new();
        if container.host.as_ref().is_some_and(|host| host.privileged) {
            let keys = settings(&[(PRIVILEGED, "false")]);
            findings.push(self.found(
                SERVICE_PRIVILEGED,
                "privileged",
                "--privileged=false",
                &keys,
            ));
        }

        for added in &container.capability_add {
            let flags = match added.to_ascii_uppercase().trim_start_matches("CAP_") {
                "ALL" => "--cap-add RESET".to_owned(),
                name @ ("SYS_ADMIN" | "SYS_MODULE") => format!("--cap-drop {name}"),
                _ => continue,
            };
            let detail = format!("capability {added}");
            let keys = removal("cap_add", added.trim_start_matches("CAP_"));
            findings.push(self.found(SERVICE_PRIVILEGED, &detail, &flags, &keys));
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
                let keys = removal("volumes", &mount.target);
                findings.push(self.found(SERVICE_SOCKET, &mount.source, &flags, &keys));
            }
        }
        findings
    }

    fn check_passwords(&self) -> Vec<Finding> {
        let variables = self.spec.task.container.env.iter();
        let mut findings = Vec::new();
        for name in variables.filter_map(|variable| name_if_password(variable)) {
            let secret = secret_name(&self.spec.name, name, LONGEST_SECRET_NAME);
            let file = quote(&format!("{name}_FILE=/run/secrets/{secret}"));
            let flags = format!(
                "--secret-add {secret} --env-rm={} --env-add={file}",
                quote(name)
            );

            let mut finding = self.found(SERVICE_PASSWORD, name, &flags, "");
            finding.file_cure = self.secret_in_file(name);
            finding.cure = format!("shoal secret create {secret} - && {}", finding.cure);
            findings.push(finding);
        }
        findings
    }

    /// Returns the piece of a stack's file that replaces a variable by a secret.
    fn secret_in_file(&self, variable: &str) -> Option<String> {
        let service = service_key(&self.spec)?;
        // The stack gives the secret the same prefix as the service.
        let prefix = self.spec.name.len() - service.len();
        let secret = secret_name(
            service,
            variable,
            LONGEST_SECRET_NAME.saturating_sub(prefix),
        );

        let path = format!(
            "{}: /run/secrets/{secret}",
            key(&format!("{variable}_FILE"))
        );
        let keys = [
            removal("environment or env_file", variable),
            nested(&["environment"], &path),
            format!("secrets: [{secret}]"),
        ];
        let source = format!("file: ./{secret}.txt # put the value there");
        let parts = [
            nested(&["services", service], &keys.join("\n")),
            nested(&["secrets", &secret], &source),
        ];
        Some(parts.join("\n"))
    }

    /// One command moves all settings, because some are refused without others.
    fn check_misplaced_settings(&self) -> Option<Finding> {
        let labels = &self.spec.task.container.labels;
        let found = Vec::from_iter(misplaced(labels).map(|(label, _)| label));
        let mut flags = Vec::new();
        let mut keys = Vec::new();
        for label in &found {
            flags.push(format!("--container-label-rm {label}"));
            keys.push(removal("labels", label));
        }

        let mut moved = Vec::new();
        for row in ServiceSpec::extensions().filter(|row| !self.spec.labels.contains_key(row.label))
        {
            if let Some(value) = labels.get(row.label) {
                let value = if row.is_secret { "VALUE" } else { value };
                flags.push(format!(
                    "--label-add {}",
                    quote(&format!("{}={value}", row.label))
                ));
                moved.push((row.label, value));
            }
        }
        keys.extend((!moved.is_empty()).then(|| settings(&moved)));

        let detail = found.join(", ");
        (!found.is_empty())
            .then(|| self.found(SERVICE_LABEL, &detail, &flags.join(" "), &keys.join("\n")))
    }

    /// The cluster has never got the other values, so the command can only dismiss the finding.
    fn check_repeated_labels(&self) -> Option<Finding> {
        let labels = self.spec.labels.get(REPEATED_LABEL)?;
        let flags = format!("--label-rm {REPEATED_LABEL}");
        let keys = format!(
            "# keep one entry for {}, with commas between the values of a list",
            quote(labels)
        );
        Some(self.found(SERVICE_REPEATED_LABEL, labels, &flags, &keys))
    }

    /// Only a change of the affinity ends the failover.
    fn check_failover(&self) -> Option<Finding> {
        let affinity = match self.spec.volume_affinity {
            Some(VolumeAffinity::Follow) => "required",
            _ => "follow",
        };
        let flags = format!("--volume-affinity {affinity}");
        let keys = settings(&[(VOLUME_AFFINITY, affinity)]);
        self.keeps_failover
            .then(|| self.found(SERVICE_FAILOVER, "", &flags, &keys))
    }

    /// The command keeps all data in use, which `together` would not.
    fn check_split_volume(&self) -> Option<Finding> {
        let detail = format!("volume {}", self.split_volume.as_ref()?);
        let keys = settings(&[(VOLUME_SHARE, "per-node")]);
        Some(self.found(
            SERVICE_SPLIT_VOLUME,
            &detail,
            "--volume-share per-node",
            &keys,
        ))
    }

    /// The suggested limits are never below the reservations or the measured use.
    fn check_limits(&self, cluster: &Cluster) -> Option<Finding> {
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
        let needed_mib = self.measured_mib(cluster).map_or(0, |(_, needed)| needed);
        let mib = reserved_mib.max(needed_mib).max(SUGGESTED_MEMORY_MIB);
        let cpus = reserved_cpus.max(1);

        let mut missing = Vec::new();
        let mut flags = Vec::new();
        let mut limits = Vec::new();
        if resources.limits.memory_bytes == 0 {
            missing.push("memory");
            flags.push(format!("--limit-memory {mib}M"));
            limits.push(format!("memory: {mib}M"));
        }
        if resources.limits.nano_cpus == 0 {
            missing.push("CPU");
            flags.push(format!("--limit-cpu {cpus}"));
            limits.push(format!("cpus: \"{cpus}\""));
        }

        let detail = format!("no limit for {}", missing.join(" and "));
        let keys = nested(&["deploy", "resources", "limits"], &limits.join("\n"));
        (!missing.is_empty()).then(|| self.found(SERVICE_LIMITS, &detail, &flags.join(" "), &keys))
    }

    fn check_logs(&self, cluster: &Cluster, defaults: &[LogDriver]) -> Option<Finding> {
        let own = self.spec.task.log_driver.as_ref();
        let chosen = own.or(cluster.spec.default_log_driver.as_ref());
        if !defaults.iter().any(|default| is_unlimited(chosen, default)) {
            return None;
        }

        // The flag `--log-driver` would drop the other options of the service's own driver.
        let mut flags = "--log-opt max-size=20m --log-opt max-file=5".to_owned();
        let mut keys = nested(&["options"], "max-size: 20m\nmax-file: \"5\"");
        if own.is_none() {
            flags.insert_str(0, "--log-driver json-file ");
            keys.insert_str(0, "driver: json-file\n");
        }
        Some(self.found(SERVICE_LOGS, "", &flags, &nested(&["logging"], &keys)))
    }
}

/// Returns a valid name for the secret that replaces a variable.
fn secret_name(service: &str, variable: &str, longest: usize) -> String {
    let name = format!("{service}-{variable}").to_ascii_lowercase();
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    name[name.len().saturating_sub(longest)..]
        .trim_matches('-')
        .to_owned()
}
