//! The paths on a machine. `probe.sh` and `guard.sh` repeat them. A client and a release of different versions
//! meet here, so the paths must stay.

/// The program of a machine without a package.
pub const PROGRAM: &str = "/usr/local/bin/shoal";
pub const SOCKET: &str = "/run/shoal/shoal.sock";
/// The members of this group may use the socket.
pub const GROUP: &str = "shoal";

/// The folder of the files below. `/tmp` and `/var` may forbid programs.
pub const FOLDER: &str = "/usr/local/lib/shoal";
pub const NEW_PROGRAM: &str = "/usr/local/lib/shoal/new";
pub const NEW_PACKAGE: &str = "/usr/local/lib/shoal/new.deb";
pub const OLD_PROGRAM: &str = "/usr/local/lib/shoal/old";
pub const OLD_PACKAGE: &str = "/usr/local/lib/shoal/old.deb";
pub const GUARD: &str = "/usr/local/lib/shoal/guard";
/// Shell variables for the guard.
pub const GUARD_SETTINGS: &str = "/usr/local/lib/shoal/settings";
/// Held while the program is replaced.
pub const PROGRAM_LOCK: &str = "/usr/local/lib/shoal/lock";

/// Held on each manager by the client that upgrades the cluster.
pub const CLIENT_LOCK: &str = "/run/shoal-upgrade.lock";
pub const BACKUP: &str = "/var/backups/shoal/before-upgrade.backup";
pub const BACKUP_KEY: &str = "/var/backups/shoal/before-upgrade.key";
