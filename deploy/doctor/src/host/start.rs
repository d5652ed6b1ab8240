//! The reasons why a daemon does not start, or does not work afterwards.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::check::{
    ADDRESS_TAKEN, CONFIGURATION, DAEMON_DOWN, DAEMON_SILENT, IMAGE_PORT_TAKEN, MISSING_PROGRAM,
    NEWER_DATA, NOT_ROOT, UNREADABLE_DATA,
};
use crate::finding::{Finding, Object};
use crate::shell::{INSTALL_RELEASE, RESTART, START, quote_path, stop_holder};

/// The texts are the errors with which the daemon would fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    NotRunning,
    OtherDaemon(String),
    NotRoot,
    Configuration(String),
    TakenPort(SocketAddr),
    TakenImagePort,
    TakenSocket(PathBuf),
    NewerData(String),
    UnreadableData(PathBuf, String),
    MissingProgram(PathBuf),
}

impl Obstacle {
    pub(super) fn finding(&self, node: &Object, config_file: &Path) -> Finding {
        match self {
            Self::NotRunning => DAEMON_DOWN.found(node, "", START),
            Self::OtherDaemon(error) => DAEMON_SILENT.found(node, error, RESTART),
            Self::NotRoot => NOT_ROOT.found(node, "", "sudo shoal doctor"),
            Self::Configuration(error) => {
                let cure = format!("${{EDITOR:-vi}} {}", quote_path(config_file));
                CONFIGURATION.found(node, error, cure)
            }
            Self::TakenPort(addr) => {
                let cure = stop_holder(&format!("{}/tcp", addr.port()));
                ADDRESS_TAKEN.found(node, addr.to_string(), cure)
            }
            Self::TakenImagePort => IMAGE_PORT_TAKEN.found(node, "", "fuser -v 7946/tcp"),
            Self::TakenSocket(path) => {
                let path = path.to_string_lossy();
                ADDRESS_TAKEN.found(node, &*path, stop_holder(&path))
            }
            Self::NewerData(error) => NEWER_DATA.found(node, error, INSTALL_RELEASE),
            Self::UnreadableData(file, error) => {
                UNREADABLE_DATA.found(node, error, format!("namei -l {}", quote_path(file)))
            }
            Self::MissingProgram(program) => {
                let target = Path::new("/usr/local/bin").join(program);
                let cure = format!("install -D PROGRAM {}", quote_path(&target));
                MISSING_PROGRAM.found(node, program.to_string_lossy(), cure)
            }
        }
    }
}
