//! The AppArmor profile of containers.
//!
//! ## Design notes
//! - The profile has dockerd's name, because scripts and Compose files name it. Both daemons load the same
//!   rules, so they can run side by side.
//! - Other programs can unload a profile (`systemctl restart apparmor`), so each start of a container or
//!   exec looks whether the kernel has it.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use parking_lot::Mutex;
use shoal_model::HostConfig;
use shoal_proto::error::{Failure, chain};

/// Name of the profile for containers that select no other one.
pub(crate) const DEFAULT: &str = "docker-default";

const UNCONFINED: &str = "unconfined";

/// Program that compiles profiles and loads them.
const PARSER: &str = "/sbin/apparmor_parser";

/// List of the profiles that the kernel has.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";

/// Returns whether this host can confine containers with AppArmor.
pub(crate) fn is_enabled() -> bool {
    is_in_kernel() && Path::new(LOADED).exists() && Path::new(PARSER).exists()
}

fn is_in_kernel() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    enabled.is_ok_and(|text| text.starts_with('Y'))
}

/// Returns the profile that a container's security options select. Returns `None` if the host does not
/// use AppArmor, unless the options name a profile of the user.
pub(crate) fn profile(host: &HostConfig) -> Option<String> {
    let options = host.security_opt.iter().flatten();
    let selected = options
        .filter_map(|option| option.strip_prefix("apparmor")?.strip_prefix(['=', ':']))
        .next_back();
    match selected.filter(|name| !name.is_empty()) {
        Some(UNCONFINED | DEFAULT) if !is_enabled() => None,
        Some(profile) => Some(profile.to_owned()),
        None if !is_enabled() => None,
        None if host.privileged => Some(UNCONFINED.to_owned()),
        None => Some(DEFAULT.to_owned()),
    }
}

/// Loads the default profile if a process with these options needs it and the kernel lacks it. Blocks.
///
/// # Errors
/// Fails if `apparmor_parser` fails, or if the kernel cannot apply the user's profile.
pub(crate) fn load_for(host: &HostConfig) -> Result<(), Failure> {
    match profile(host).as_deref() {
        Some(DEFAULT) => load_default(),
        Some(name) if !is_in_kernel() => Err(Failure::invalid(format!(
            "cannot apply the AppArmor profile {name:?}: this kernel has no AppArmor enabled; leave the option out \
             to run the container without the profile"
        ))),
        _ => Ok(()),
    }
}

/// Loads the default profile, unless the kernel has it. Blocks.
///
/// # Errors
/// Fails if `apparmor_parser` fails.
pub(crate) fn load_default() -> Result<(), Failure> {
    static LOADING: Mutex<()> = Mutex::new(());

    let _alone = LOADING.lock();
    if !is_enabled() || is_loaded() {
        return Ok(());
    }
    let failed = |reason: &str| {
        Failure::unavailable(format!(
            "cannot load the AppArmor profile {DEFAULT}: {reason} (--security-opt \
             apparmor=unconfined starts the container without a profile)"
        ))
    };
    let run = || {
        let mut child = shoal_engine_sys::process::command_of_others(Path::new(PARSER))
            .args(["--replace", "--skip-cache"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(rules(&own_profile()).as_bytes())?;
        }
        child.wait_with_output()
    };
    let ended = run().map_err(|error| failed(&chain(&error)))?;
    if ended.status.success() {
        return Ok(());
    }
    Err(failed(String::from_utf8_lossy(&ended.stderr).trim()))
}

fn is_loaded() -> bool {
    let loaded = std::fs::read_to_string(LOADED).unwrap_or_default();
    let mut names = loaded.lines().map(|line| line.rsplit_once(" ("));
    names.any(|name| name.is_some_and(|(name, _)| name == DEFAULT))
}

/// Returns the profile of this process, which may send signals to containers.
fn own_profile() -> String {
    let current = std::fs::read_to_string("/proc/self/attr/current").unwrap_or_default();
    let name = current.trim_end_matches(['\0', '\n']);
    let name = name.rsplit_once(" (").map_or(name, |(name, _)| name);
    if name.is_empty() {
        UNCONFINED.to_owned()
    } else {
        name.to_owned()
    }
}

/// Returns the rules of the default profile. They allow everything except mounts and access to settings
/// of the host, in addition to the container's other limits.
fn rules(daemon: &str) -> String {
    // In later versions of the language, the rule `network` no longer covers Unix sockets.
    let has_version = std::path::Path::new("/etc/apparmor.d/abi/3.0").exists();
    let version = if has_version { "abi <abi/3.0>,\n" } else { "" };
    let mut rules = format!(
        "{version}#include <tunables/global>\n\
         profile {DEFAULT} flags=(attach_disconnected,mediate_deleted) {{\n\
         #include <abstractions/base>\n\
         network,\ncapability,\nfile,\numount,\n\
         signal (receive) peer=unconfined,\n\
         signal (receive) peer=runc,\n\
         signal (receive) peer=crun,\n\
         signal (receive) peer=\"{daemon}\",\n\
         signal (send, receive) peer={DEFAULT},\n\
         ptrace (trace, read, tracedby, readby) peer={DEFAULT},\n\
         deny mount,\n"
    );
    // In /proc, a container may write only to the folders of processes and to some settings of namespaces.
    for path in [
        "@{PROC}/* w",
        "@{PROC}/{[^1-9],[^1-9][^0-9],[^1-9s][^0-9y][^0-9s],[^1-9][^0-9][^0-9][^0-9/]*}/** w",
        "@{PROC}/sys/[^k]** w",
        "@{PROC}/sys/kernel/{?,??,[^s][^h][^m]**} w",
        "@{PROC}/sysrq-trigger rwklx",
        "@{PROC}/kcore rwklx",
        // In /sys, it may write only below /sys/fs/cgroup.
        "/sys/[^f]*/** wklx",
        "/sys/f[^s]*/** wklx",
        "/sys/fs/[^c]*/** wklx",
        "/sys/fs/c[^g]*/** wklx",
        "/sys/fs/cg[^r]*/** wklx",
        "/sys/firmware/** rwklx",
        "/sys/devices/virtual/powercap/** rwklx",
        "/sys/kernel/security/** rwklx",
    ] {
        rules.push_str(&format!("deny {path},\n"));
    }
    rules.push_str("}\n");
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_option_selects_the_profile() {
        let profile = |options: &[&str]| {
            profile(&HostConfig {
                security_opt: Some(options.iter().map(|&option| option.to_owned()).collect()),
                ..HostConfig::default()
            })
        };
        let options = ["apparmor=a", "no-new-privileges", "apparmor:b"];
        assert_eq!(profile(&options).as_deref(), Some("b"));
        if !is_enabled() {
            assert_eq!(profile(&["apparmor=docker-default"]), None);
            assert_eq!(profile(&["apparmor=unconfined"]), None);
            assert_eq!(profile(&[]), None);
        }
    }
}
