//! The table of the checks of hosts and settings. Scripts rely on the ids, so an id never changes.

use crate::finding::{Finding, Object, Severity};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Check {
    id: &'static str,
    severity: Severity,
    message: &'static str,
}

impl Check {
    pub(crate) fn found(
        self,
        object: &Object,
        detail: impl Into<String>,
        cure: impl Into<String>,
    ) -> Finding {
        Finding {
            check: self.id.to_owned(),
            severity: self.severity,
            message: self.message.to_owned(),
            object: object.clone(),
            detail: detail.into(),
            cure: cure.into(),
            file_cure: None,
            restarts_tasks: RESTARTING.iter().any(|one| one.id == self.id),
        }
    }
}

/// The checks whose cures stop tasks: by a new spec, a reboot, or a new membership.
const RESTARTING: [Check; 12] = [
    KERNEL_VERSION,
    KERNEL_FEATURE,
    KERNEL_OPTION,
    CGROUPS,
    ADDRESS_FAMILY,
    SERVICE_LABEL,
    SERVICE_LOGS,
    SERVICE_PRIVILEGED,
    SERVICE_SOCKET,
    SERVICE_LIMITS,
    SERVICE_RESERVATION,
    SERVICE_PASSWORD,
];

macro_rules! checks {
    ($($name:ident = $id:literal, $severity:ident, $message:literal;)*) => {
        $(pub(crate) const $name: Check = Check {
            id: $id,
            severity: Severity::$severity,
            message: $message,
        };)*

        #[cfg(test)]
        const ALL: &[Check] = &[$($name),*];
    };
}

checks! {
    // Starting the daemon
    DAEMON_DOWN = "daemon-down", Error,
        "no daemon answers";
    DAEMON_SILENT = "daemon-silent", Error,
        "a daemon runs but does not answer: it is still starting, hangs, or has another socket";
    NOT_ROOT = "not-root", Warning,
        "the daemon's files and ports were not checked, because only root can do so";
    CONFIGURATION = "configuration", Error,
        "the daemon's options are invalid";
    ADDRESS_TAKEN = "address-taken", Error,
        "another program holds a port or socket that the daemon needs";
    NEWER_DATA = "newer-data", Error,
        "a newer release has written the data: install that release again";
    UNREADABLE_DATA = "unreadable-data", Error,
        "the format number of a folder cannot be read";
    MISSING_PROGRAM = "missing-program", Error,
        "a program that the daemon's options name is missing";

    // Hosts
    KERNEL_VERSION = "kernel-version", Error,
        "the kernel is too old";
    KERNEL_FEATURE = "kernel-feature", Error,
        "the kernel lacks a module that containers or their networks need";
    KERNEL_OPTION = "kernel-option", Note,
        "the kernel lacks a module of an optional feature";
    KERNEL_NOT_CHECKED = "kernel-not-checked", Note,
        "the kernel's modules were not checked, because their list is missing";
    CGROUPS = "cgroups", Warning,
        "a cgroup controller is off, so its limits do not work: enable it on the kernel's command \
         line";
    KERNEL_SETTING = "kernel-setting", Warning,
        "a setting of the kernel is too low";
    OPEN_FILES = "open-files", Warning,
        "the daemon may open too few files";
    DISK_FULL = "disk-full", Error,
        "a disk is nearly full";
    DISK_FILLING = "disk-filling", Warning,
        "a disk is filling up";
    DEFAULT_LOGS = "default-logs", Note,
        "the logs of containers have no size limit by default";
    HOST_RESERVE = "host-reserve", Note,
        "containers can use up the memory and the processes that ssh and the daemon need";
    NODE_OVERBOOKED = "node-overbooked", Warning,
        "the tasks of a node have reserved more memory than its containers may use together, so the \
         kernel may kill one within its reservation: lower reservations, or move a service";
    IMAGE_PORT_TAKEN = "image-port-taken", Warning,
        "another program holds TCP port 7946, so the node sends no images and no volumes: if that is \
         dockerd, import its stacks, and run `docker swarm leave --force`";
    LOCKED = "locked", Error,
        "the manager is locked, so the cluster was not checked";
    MEMBERSHIP = "membership", Error,
        "the node does not take part in its cluster";
    ALONE = "alone", Error,
        "the node works alone, and gets no new tasks";
    ALONE_TASK = "alone-task", Error,
        "a task stays down until a manager answers";
    ALONE_KEYS = "alone-keys", Error,
        "the routes lack their keys until a manager answers";
    CERTIFICATE_EXPIRING = "certificate-expiring", Warning,
        "a certificate expires soon";
    CERTIFICATE_EXPIRED = "certificate-expired", Error,
        "a certificate has expired";

    // The cluster
    NO_LEADER = "no-leader", Error,
        "the cluster has no leader: start the missing managers, and use this command only if they \
         are lost for good";
    NODE_NOT_CHECKED = "node-not-checked", Warning,
        "the node was not checked";
    MANAGER_UNREACHABLE = "manager-unreachable", Warning,
        "a manager cannot be reached";
    MANAGER_DIVERGED = "manager-diverged", Error,
        "the states of the managers differ, and either side may be right: read \"Managers that \
         differ\" in the manual, and use this command only to give up the state of this manager";
    FEW_NODES = "few-nodes", Note,
        "the cluster has one manager, and too few nodes for three";
    MANAGER_COUNT = "manager-count", Warning,
        "a cluster should have three, five or seven managers";
    PORT_BLOCKED = "port-blocked", Error,
        "a port between nodes is blocked, on the node or by a firewall on the way";
    ROUTES_CLOSED = "routes-closed", Warning,
        "no node admits visitors to the routes";
    PORTS_NOT_CHECKED = "ports-not-checked", Note,
        "the only node could not dial its own ports from outside";
    ADDRESS_FAMILY = "address-family", Error,
        "overlay traffic is lost between IPv4 and IPv6: join the node again with an IPv4 address";
    PATH_MTU = "path-mtu", Error,
        "large overlay packets are lost: raise the MTU of the path, or lower that of the links";
    PATH_NOT_CHECKED = "path-not-checked", Note,
        "the UDP port and the MTU were not measured: nodes probe them once they share a network \
         or a published port";
    CLOCK = "clock", Warning,
        "the clock differs from those of the other nodes";
    BACKUP = "backup", Warning,
        "the cluster has no recent backup";
    AUTOLOCK = "autolock", Note,
        "autolock is off, so a manager's disk reveals the secrets; with it, each restart needs a \
         key";
    PLAIN_OVERLAY = "plain-overlay", Warning,
        "an overlay network sends unencrypted traffic over public addresses";
    LEVEL_HELD = "level-held", Note,
        "the level is held for the way back from an upgrade: finish it once you trust the release";

    // Reboots without managers
    BOOT_OFF = "boot-off", Note,
        "a node that reboots while the managers are away starts no tasks";
    BOOT_SECRETS = "boot-secrets", Note,
        "services would not come back after a reboot without managers, because nodes do not store \
         secrets; a disk that stores them reveals them";
    BOOT_VOLUME = "boot-volume", Note,
        "a service would not come back after a reboot without managers, because another node may \
         write its data";

    // Volumes
    BACKUP_VOLUME = "backup-volume", Warning,
        "a volume has no backup, because no target saves it";
    BACKUP_PENDING = "backup-pending", Note,
        "a new volume has no backup yet: the first one begins within three minutes";
    BACKUP_PASSWORD = "backup-password", Error,
        "the password of a backup target is the first line of a PEM file, which everybody knows";
    BACKUP_PASSWORD_CHANGE = "backup-password-change", Warning,
        "the change of a target's password has not ended, so the former one may still open it";

    // Services
    SERVICE_LABEL = "service-label", Warning,
        "a setting has no effect, because it is a label of the service's containers";
    SERVICE_REPEATED_LABEL = "service-repeated-label", Warning,
        "a list in the stack's file repeats a label, and only the last value counts";
    SERVICE_LOGS = "service-logs", Warning,
        "the logs of a service can fill the disk";
    SERVICE_FAILOVER = "service-failover", Note,
        "a service from before an upgrade or an import does not wait for a lost node, which may \
         still be writing its data";
    SERVICE_SPLIT_VOLUME = "service-split-volume", Warning,
        "the replicas of a service see different data under one volume name: state `per-node` if \
         they should, or else `together`, and choose the data with `shoal volume use`";
    SERVICE_ONE_NODE = "service-one-node", Warning,
        "all replicas of a service share one node, and would fail with it";
    SERVICE_PRIVILEGED = "service-privileged", Warning,
        "a service has the privileges to take over its nodes";
    SERVICE_SOCKET = "service-socket", Warning,
        "a service mounts the daemon's socket, which gives root access even if read-only";
    SERVICE_LIMITS = "service-limits", Note,
        "a service can use up its nodes: set limits that fit `shoal service stats`";
    SERVICE_RESERVATION = "service-reservation", Note,
        "a service with volumes has reserved no memory, so the kernel may kill it first when its \
         node runs out";
    SERVICE_PASSWORD = "service-password", Warning,
        "a service has a password in its environment: enter a new one as a secret, if the program \
         can read it from a file";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_check() {
        let page = include_str!("../../docs/monitor/doctor.md");
        for check in ALL {
            let row = format!("| `{}` | {} |", check.id, check.severity.into_str());
            assert!(page.contains(&row), "{row}");
        }
    }
}
