//! The facts about a machine, and the obstacles that follow from them.

use crate::layout;
use crate::release::Architecture;
use crate::upgrade::Marker;

/// The script that gathers the facts, as root.
pub const SCRIPT: &str = include_str!("probe.sh");

/// Certificates of a new node are not yet valid for a clock that is further behind.
const CLOCK_LIMIT_S: u64 = 300;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    pub system: String,
    pub processor: String,
    pub hostname: String,
    pub boot_id: String,
    /// Seconds since 1970.
    pub time: i64,
    pub has_systemd: bool,
    pub has_unit: bool,
    /// Path of the daemon's program, or of the place for it.
    pub program: String,
    /// Digest of the program; `None` if there is none.
    pub installed: Option<String>,
    /// Whether dpkg owns the program.
    pub is_package: bool,
    /// Digest of the program that an earlier run has uploaded.
    pub staged: Option<String>,
    /// Whether the default data root has the files of a cluster's member.
    pub has_membership: bool,
    /// Whether a program holds the default UDP port of encrypted networks, as dockerd does in a swarm.
    pub is_tunnel_port_taken: bool,
    /// `None` unless an upgrade has touched the machine and is not finished.
    pub marker: Option<Marker>,
    /// The folders with the system's programs and libraries.
    pub system_folders: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("it runs {0}, and Shoal needs Linux")]
    System(String),
    #[error("its processor is {0}, and Shoal runs on amd64 and arm64")]
    Processor(String),
    #[error(
        "systemd does not run there: install Shoal by hand, and join the machine with 'shoal swarm join'"
    )]
    NoSystemd,
    #[error(
        "its clock differs from this machine's by {0} s: run 'timedatectl set-ntp true' on the one that is wrong"
    )]
    Clock(u64),
}

impl Facts {
    /// Reads the output of [`SCRIPT`].
    pub fn parse(output: &str) -> Self {
        let mut facts = Self {
            program: layout::PROGRAM.to_owned(),
            ..Self::default()
        };
        for (name, value) in output.lines().filter_map(|line| line.split_once('=')) {
            let text = value.to_owned();
            match name {
                "system" => facts.system = text,
                "processor" => facts.processor = text,
                "hostname" => facts.hostname = text,
                "boot" => facts.boot_id = text,
                "time" => facts.time = value.parse().unwrap_or_default(),
                "systemd" => facts.has_systemd = true,
                "unit" => facts.has_unit = true,
                "program" => facts.program = text,
                "installed" => facts.installed = Some(text),
                "package" => facts.is_package = true,
                "staged" => facts.staged = Some(text),
                "membership" => facts.has_membership = true,
                "tunnel-port" => facts.is_tunnel_port_taken = true,
                "marker" => facts.marker = value.parse().ok(),
                "system-folder" => facts.system_folders.push(text),
                _ => {}
            }
        }
        facts
    }

    /// Returns the architecture of a machine that Shoal can be installed on.
    pub fn fitness(&self) -> Result<Architecture, Obstacle> {
        if self.system != "Linux" {
            return Err(Obstacle::System(self.system.clone()));
        }
        if !self.has_systemd {
            return Err(Obstacle::NoSystemd);
        }
        Architecture::of_processor(&self.processor)
            .ok_or_else(|| Obstacle::Processor(self.processor.clone()))
    }

    /// Compares the clock with the client's, which showed `before` and `after` around the probe.
    pub fn check_clock(&self, before: i64, after: i64) -> Result<(), Obstacle> {
        match self.time.abs_diff(self.time.max(before).min(after)) {
            0..=CLOCK_LIMIT_S => Ok(()),
            difference => Err(Obstacle::Clock(difference)),
        }
    }
}

/// Returns the cure for a program that does not start, given the message of the system's loader.
pub fn cure_for_start(message: &str) -> Option<String> {
    if let Some((_, rest)) = message.split_once("error while loading shared libraries: ") {
        let library = rest.split(':').next().unwrap_or(rest);
        let package = match library {
            "libseccomp.so.2" => "libseccomp2",
            "libgcc_s.so.1" => "libgcc-s1",
            _ => return Some(format!("install the library {library} there")),
        };
        return Some(format!(
            "install the library {library} there, as with 'apt install {package}'"
        ));
    }

    let is_old = message.contains("GLIBC_") && message.contains("not found");
    is_old.then(|| {
        "its C library is older than that of the build: build the release on that system, or on an older one".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRESH: &str = "system=Linux\nprocessor=aarch64\ntime=1000\nsystemd=yes\n";

    #[test]
    fn a_fresh_machine_has_a_place_for_the_program() {
        let facts = Facts::parse(FRESH);
        assert_eq!(facts.fitness(), Ok(Architecture::Arm64));
        assert_eq!(facts.program, layout::PROGRAM);
        assert_eq!(facts.installed, None);
    }

    #[test]
    fn unfit_machines_are_named() {
        let fitness = |old, new| Facts::parse(&FRESH.replace(old, new)).fitness();
        assert_eq!(
            fitness("Linux", "FreeBSD"),
            Err(Obstacle::System("FreeBSD".to_owned()))
        );
        assert_eq!(
            fitness("aarch64", "armv7l"),
            Err(Obstacle::Processor("armv7l".to_owned()))
        );
        assert_eq!(fitness("systemd=yes", ""), Err(Obstacle::NoSystemd));
    }

    #[test]
    fn a_slow_probe_is_no_wrong_clock() {
        let facts = Facts::parse(FRESH);
        assert_eq!(facts.check_clock(0, 2000), Ok(()));
        assert_eq!(facts.check_clock(1400, 1401), Err(Obstacle::Clock(400)));
        assert_eq!(facts.check_clock(500, 501), Err(Obstacle::Clock(499)));
    }

    #[test]
    fn messages_of_the_loader_get_their_cure() {
        let library = "new: error while loading shared libraries: libseccomp.so.2: cannot open shared object file";
        assert!(
            cure_for_start(library)
                .unwrap()
                .contains("apt install libseccomp2")
        );
        let old = "new: /lib/libc.so.6: version `GLIBC_2.34' not found (required by new)";
        assert!(cure_for_start(old).unwrap().contains("C library"));
        assert_eq!(cure_for_start("Segmentation fault"), None);
    }

    #[test]
    fn the_scripts_use_the_folder_of_the_layout() {
        for script in [SCRIPT, crate::upgrade::GUARD_SCRIPT] {
            assert!(script.contains(&format!("{}\n", layout::FOLDER)));
        }
    }
}
