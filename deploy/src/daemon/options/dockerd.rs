//! Compares the options of a machine's dockerd with those of its Shoal daemon.
//!
//! Neither API shows the defaults for containers, so this module reads each daemon's command line and file.

use std::fs;
use std::path::Path;

use clap::{Args as _, Command, FromArgMatches as _};
use serde_json::{Map, Value};

use super::directive::Directive;
use super::{DaemonOptions, Source};

/// The options that shape a task or its pull, with the value that both daemons have without the option.
const FOR_TASKS: &[(&str, &str)] = &[
    ("log-driver", "json-file"),
    ("log-opts", ""),
    ("default-ulimits", ""),
    ("default-shm-size", "64m"),
    ("default-ipc-mode", "private"),
    ("default-cgroupns-mode", ""),
    ("default-runtime", "runc"),
    ("cgroup-parent", ""),
    ("init", ""),
    ("no-new-privileges", ""),
    ("seccomp-profile", "builtin"),
    ("selinux-enabled", ""),
    ("userns-remap", ""),
    ("dns", ""),
    ("dns-opts", ""),
    ("dns-search", ""),
    ("host-gateway-ip", ""),
    ("host-gateway-ips", ""),
    ("registry-mirrors", ""),
    ("insecure-registries", ""),
    ("http-proxy", ""),
    ("https-proxy", ""),
    ("no-proxy", ""),
];

/// Names the options for tasks that dockerd has, and that Shoal's daemon lacks or has with another value. Values
/// are left out, because those of a log driver or a proxy may be passwords.
pub(crate) fn lost_defaults() -> anyhow::Result<Vec<String>> {
    let docker = options(&flags_of(&["dockerd"]), true)?;
    let shoal = options(&flags_of(&["shoal", "daemon"]), false)?;
    Ok(lost(&docker, &shoal))
}

/// Returns the flags of the running `command`; none if no process has it. A daemon in a container has another network.
fn flags_of(command: &[&str]) -> Vec<String> {
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own = network(Path::new("/proc/self"));
    let flags = |process: &Path| {
        let line = fs::read(process.join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line);
        let mut words = Vec::from_iter(line.split_terminator('\0'));
        let program = words.first_mut()?;
        *program = program.rsplit('/').next()?;
        let flags = words.strip_prefix(command)?.iter();
        (network(process) == own).then(|| flags.map(|flag| (*flag).to_owned()).collect())
    };
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = processes.find_map(|process| flags(&process.path()));
    found.unwrap_or_default()
}

fn options(flags: &[String], is_dockerd: bool) -> anyhow::Result<Map<String, Value>> {
    let command = Command::new("daemon").no_binary_name(true);
    let command = DaemonOptions::augment_args(command.args_override_self(true));
    let mut given = DaemonOptions::from_arg_matches(&command.try_get_matches_from(flags)?)?;
    given.as_dockerd = is_dockerd;
    Source::new(&given).unchecked()
}

fn lost(docker: &Map<String, Value>, shoal: &Map<String, Value>) -> Vec<String> {
    let describe = |(key, usual): &(&str, &str)| {
        let theirs = docker.get(*key).filter(|value| !Directive::is_off(value))?;
        let usual = Value::from(*usual);
        let ours = shoal.get(*key).unwrap_or(&usual);
        let is_lost = match theirs {
            Value::Object(members) => {
                let lost = members
                    .iter()
                    .filter(|(name, value)| ours[*name] != **value);
                let names = Vec::from_iter(lost.map(|(name, _)| name.as_str())).join(" ");
                return (!names.is_empty()).then(|| format!("{key} ({names})"));
            }
            Value::Array(entries) => {
                let kept = ours.as_array().map(Vec::as_slice).unwrap_or_default();
                entries.iter().any(|entry| !kept.contains(entry))
            }
            _ => theirs != ours,
        };
        is_lost.then(|| (*key).to_owned())
    };
    FOR_TASKS.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &str, flags: &str) -> Map<String, Value> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("daemon.json");
        fs::write(&path, file).unwrap();
        let line = format!("--config-file {} {flags}", path.display());
        let flags = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        options(&flags, true).unwrap()
    }

    #[test]
    fn the_defaults_of_the_file_and_of_the_flags_are_named_until_shoal_has_them() {
        let file = concat!(
            "\u{feff}",
            r#"{"log-driver": "json-file", "log-opts": {"max-size": "10m", "max-file": "3"}, "init": false,"#,
            "\r\n",
            r#""proxies": {"https-proxy": "http://me:secret@proxy"}, "data-root": "/d", "of-a-later-docker": 1}"#,
        );
        let flags = "--default-ulimit nofile=9:9 --dns 192.0.2.1";
        let docker = read(file, &format!("-H fd:// --containerd=/run/c.sock {flags}"));

        let shoal = read(
            r#"{"log-opts": {"max-file": "3"}, "dns": ["192.0.2.2"]}"#,
            "",
        );
        let expected = [
            "log-opts (max-size)",
            "default-ulimits (nofile)",
            "dns",
            "https-proxy",
        ];
        assert_eq!(lost(&docker, &shoal), expected);
        assert_eq!(lost(&docker, &read(file, flags)), [""; 0]);
    }

    #[test]
    fn each_compared_option_exists() {
        for (key, _) in FOR_TASKS {
            assert!(super::super::directive::of_key(key).is_some(), "{key}");
        }
    }
}
