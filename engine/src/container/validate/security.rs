//! The security options of a container (`--security-opt`).
//!
//! AppArmor profiles are read in `apparmor`, and paths of the system that a container may reach in
//! `validate/fill_in`.

use std::path::Path;
use std::sync::Arc;

use shoal_host::options::{ContainerDefaults, SeccompDefault};
use shoal_model::HostConfig;
use shoal_model::go_json;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::spec::SecurityOption;
use shoal_proto::syntax::boolean;
use shoal_runtime::spec::SeccompChoice;

/// This file exists while SELinux is enabled, also in permissive mode.
const SELINUX_MODE: &str = "/sys/fs/selinux/enforce";

/// Security settings of a container, from its options and the daemon's defaults.
#[derive(Debug)]
pub(crate) struct Security {
    /// Whether the container may make cgroups; `None` if no option decides this.
    pub(crate) writable_cgroups: Option<bool>,
    pub(crate) seccomp: SeccompChoice,
    pub(crate) no_new_privileges: bool,
}

impl Security {
    /// Reads the options. As in dockerd, `:` may replace `=`.
    ///
    /// # Errors
    /// An option is unknown, has an invalid value, or asks for a label on a host with SELinux.
    pub(crate) fn read(defaults: &ContainerDefaults, host: &HostConfig) -> Result<Self, Failure> {
        let mut security = Self {
            writable_cgroups: None,
            seccomp: default_seccomp(defaults, host)?,
            no_new_privileges: defaults.no_new_privileges,
        };

        for option in host.security_opt.iter().flatten() {
            match option.as_str() {
                "no-new-privileges" => security.no_new_privileges = true,
                "writable-cgroups" => security.writable_cgroups = Some(true),
                "disable" => {}
                _ => security.set(option, defaults, host)?,
            }
        }
        Ok(security)
    }

    /// Applies an option with a value.
    fn set(
        &mut self,
        option: &str,
        defaults: &ContainerDefaults,
        host: &HostConfig,
    ) -> Result<(), Failure> {
        let invalid =
            |number: u8| Failure::invalid(format!("invalid --security-opt {number}: {option:?}"));
        let (name, value) = option.split_once(['=', ':']).ok_or_else(|| invalid(1))?;
        let flag = || boolean::parse(value).ok_or_else(|| invalid(2));
        match (name, value) {
            // Older versions stored containers with this value. `check` refuses it for new ones.
            ("no-new-privileges", "") => self.no_new_privileges = true,
            ("no-new-privileges", _) => self.no_new_privileges = flag()?,
            ("writable-cgroups", _) => self.writable_cgroups = Some(flag()?),
            ("seccomp", "") => self.seccomp = default_seccomp(defaults, host)?,
            ("seccomp", "unconfined") => self.seccomp = SeccompChoice::Unconfined,
            ("seccomp", "builtin") => self.seccomp = SeccompChoice::Default,
            ("seccomp", profile) => self.seccomp = seccomp_profile(profile)?,
            ("apparmor", _) | ("systempaths", "unconfined") | ("label", "" | "disable") => {}
            ("label", part) if SecurityOption::is_selinux_label(part) => {
                check_label(option, Path::new(SELINUX_MODE).exists())?;
            }
            _ => return Err(invalid(2)),
        }
        Ok(())
    }
}

/// Without SELinux, a label means nothing. With it, the container would run without the requested protection,
/// because the engine sets no labels.
fn check_label(option: &str, has_selinux: bool) -> Result<(), Failure> {
    if !has_selinux {
        return Ok(());
    }
    let message = format!(
        "SELinux labels are not supported on a host with SELinux: {option}; leave it out, or use \
         a seccomp profile"
    );
    Err(Failure::new(ErrorKind::NotImplemented, message))
}

/// Checks the security options of a container in combination with the daemon's defaults.
pub(crate) fn check(defaults: &ContainerDefaults, host: &HostConfig) -> Result<(), Failure> {
    let has_no_value =
        |option: &&String| matches!(option.as_str(), "no-new-privileges=" | "no-new-privileges:");
    if let Some(option) = host.security_opt.iter().flatten().find(has_no_value) {
        let text = format!("invalid --security-opt 2: {option:?}");
        return Err(Failure::invalid(text));
    }
    Security::read(defaults, host).map(drop)
}

fn default_seccomp(
    defaults: &ContainerDefaults,
    host: &HostConfig,
) -> Result<SeccompChoice, Failure> {
    match &defaults.seccomp {
        SeccompDefault::Builtin => Ok(SeccompChoice::Default),
        SeccompDefault::Unconfined => Ok(SeccompChoice::Unconfined),
        // The daemon's default profile does not apply to privileged containers.
        SeccompDefault::Profile { .. } if host.privileged => Ok(SeccompChoice::Default),
        SeccompDefault::Profile { text, .. } => seccomp_profile(text),
    }
}

fn seccomp_profile(text: &str) -> Result<SeccompChoice, Failure> {
    let profile = go_json::from_slice(text.as_bytes())
        .map_err(|error| Failure::invalid(format!("Decoding seccomp profile failed: {error}")))?;
    Ok(SeccompChoice::Profile(Arc::new(profile)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(options: &[&str]) -> Result<Security, Failure> {
        let host = HostConfig {
            security_opt: Some(options.iter().map(|option| (*option).to_owned()).collect()),
            ..HostConfig::default()
        };
        Security::read(&ContainerDefaults::default(), &host)
    }

    #[test]
    fn options_are_parsed() {
        for (option, expected) in [
            ("no-new-privileges", true),
            ("no-new-privileges:true", true),
            ("no-new-privileges=1", true),
            ("no-new-privileges=f", false),
            ("label=disable", false),
            ("apparmor=", false),
            ("disable", false),
        ] {
            let security = read(&[option]).unwrap();
            assert_eq!(security.no_new_privileges, expected, "{option}");
            assert_eq!(security.writable_cgroups, None, "{option}");
        }
        for (option, expected) in [
            ("writable-cgroups", true),
            ("writable-cgroups=TRUE", true),
            ("writable-cgroups:false", false),
        ] {
            let security = read(&[option]).unwrap();
            assert_eq!(security.writable_cgroups, Some(expected), "{option}");
        }

        let security = read(&["seccomp=unconfined"]).unwrap();
        assert!(matches!(security.seccomp, SeccompChoice::Unconfined));
        let security = read(&["seccomp=unconfined", "seccomp="]).unwrap();
        assert!(matches!(security.seccomp, SeccompChoice::Default));
    }

    #[test]
    fn labels_are_accepted_only_without_selinux() {
        for option in ["label=type:spc_t", "label:level:s0:c1,c2"] {
            assert_eq!(read(&[option]).is_err(), Path::new(SELINUX_MODE).exists());
            assert!(
                check_label(option, true)
                    .unwrap_err()
                    .message
                    .contains(option)
            );
        }
    }

    #[test]
    fn invalid_options_are_refused() {
        for (option, text) in [
            ("colour", "invalid --security-opt 1: \"colour\""),
            ("seccomp", "invalid --security-opt 1: \"seccomp\""),
            ("colour=red", "invalid --security-opt 2: \"colour=red\""),
            (
                "no-new-privileges=maybe",
                "invalid --security-opt 2: \"no-new-privileges=maybe\"",
            ),
            (
                "writable-cgroups=",
                "invalid --security-opt 2: \"writable-cgroups=\"",
            ),
            ("label=x", "invalid --security-opt 2: \"label=x\""),
        ] {
            assert_eq!(read(&[option]).unwrap_err().message, text);
        }
        assert!(read(&["seccomp={"]).is_err());
    }
}
