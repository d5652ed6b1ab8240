//! Capabilities of a container: their names and numbers, and the set that results from the defaults
//! and the user's options.

use crate::spec::{CapabilityChange, SpecError, SpecInput};

/// Default capabilities of a container, as in dockerd.
pub const DEFAULT: &[&str] = &[
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

/// Every capability of the kernel. The position of a name is the number of the capability.
pub const NAMES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// Returns the capabilities in the bounding set of this process. The option value `ALL` selects
/// these capabilities, as in dockerd, because the daemon cannot give a container a capability that
/// it lacks itself.
pub fn all() -> Vec<String> {
    let bounding = bounding_set();
    let held =
        |(number, name): (usize, &&str)| (bounding >> number & 1 == 1).then(|| (*name).to_owned());
    let mut names: Vec<String> = NAMES.iter().enumerate().filter_map(held).collect();
    names.sort_unstable();
    names
}

/// Returns a set of capabilities as a bit mask. Unknown names are ignored.
pub fn bits<'a>(names: impl IntoIterator<Item = &'a str>) -> u64 {
    let number = |name: &str| NAMES.iter().position(|known| *known == name);
    names
        .into_iter()
        .filter_map(number)
        .fold(0, |bits, number| bits | 1 << number)
}

fn bounding_set() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    line.and_then(|text| u64::from_str_radix(text.trim(), 16).ok())
        .unwrap_or(0)
}

/// Returns the sorted capabilities of a container: the default set, with capabilities added and
/// dropped by the same rules as in dockerd.
pub(super) fn choose(input: &SpecInput) -> Result<Vec<String>, SpecError> {
    if input.privileged {
        return Ok(all());
    }
    let CapabilityChange { add, drop } = &input.capabilities;
    let add = normalize(add)?;
    let drop = normalize(drop)?;
    let mut chosen: Vec<String> = match (
        add.is_empty() && drop.is_empty(),
        contains_all(&add),
        contains_all(&drop),
    ) {
        (true, _, _) => return Ok(DEFAULT.iter().map(|name| (*name).to_owned()).collect()),
        (_, true, _) => all(),
        (_, _, true) => Vec::new(),
        _ => DEFAULT.iter().map(|name| (*name).to_owned()).collect(),
    };
    chosen.retain(|name| !drop.contains(name));
    // A capability that both lists name is added, unless the other additions are `ALL`.
    if !contains_all(&add) {
        chosen.extend(add);
    }
    chosen.sort_unstable();
    chosen.dedup();
    Ok(chosen)
}

/// Returns the full name of a capability if the kernel has no such capability. Returns `None` for
/// known names and for `ALL`.
pub fn unknown(name: &str) -> Option<String> {
    let full = full_name(name);
    (full != "CAP_ALL" && !NAMES.contains(&full.as_str())).then_some(full)
}

/// Returns whether a list of capabilities as users write them includes `wanted`, a full name.
pub fn includes(list: &[String], wanted: &str) -> bool {
    let mut names = list.iter().map(|name| full_name(name));
    names.any(|name| name == wanted || name == "CAP_ALL")
}

/// Returns the name in upper case and with the prefix `CAP_`.
fn full_name(name: &str) -> String {
    let upper = name.to_ascii_uppercase();
    if upper.starts_with("CAP_") {
        upper
    } else {
        format!("CAP_{upper}")
    }
}

fn contains_all(names: &[String]) -> bool {
    names.iter().any(|name| name == "ALL")
}

/// Returns the names in upper case and with the prefix `CAP_`. The name `ALL` gets no prefix.
fn normalize(names: &[String]) -> Result<Vec<String>, SpecError> {
    names
        .iter()
        .map(|name| {
            let full = full_name(name);
            if full == "CAP_ALL" {
                return Ok("ALL".to_owned());
            }
            if NAMES.contains(&full.as_str()) {
                Ok(full)
            } else {
                Err(SpecError::UnknownCapability(name.clone()))
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(add: &[&str], drop: &[&str]) -> Vec<String> {
        let own = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let capabilities = CapabilityChange {
            add: own(add),
            drop: own(drop),
        };
        choose(&SpecInput {
            capabilities,
            ..SpecInput::default()
        })
        .unwrap()
    }

    #[test]
    fn the_default_is_that_of_dockerd() {
        assert_eq!(chosen(&[], &[]), DEFAULT);
        assert_eq!(DEFAULT.len(), 14);
    }

    #[test]
    fn names_are_accepted_with_and_without_prefix_in_any_case() {
        let with = chosen(&["net_admin"], &["CAP_chown"]);
        assert!(
            with.contains(&"CAP_NET_ADMIN".to_owned()) && !with.contains(&"CAP_CHOWN".to_owned())
        );
        assert_eq!(with.len(), 14);
    }

    #[test]
    fn all_stands_for_every_capability() {
        assert_eq!(chosen(&["NET_RAW"], &["ALL"]), ["CAP_NET_RAW"]);
        assert_eq!(chosen(&[], &["all"]), Vec::<String>::new());
        let most = chosen(&["ALL"], &["SYS_ADMIN"]);
        assert!(!most.contains(&"CAP_SYS_ADMIN".to_owned()) && most.len() > 14);
    }

    #[test]
    fn adding_a_capability_wins_over_dropping_it() {
        for name in ["CAP_NET_RAW", "CAP_NET_ADMIN"] {
            assert!(chosen(&[name], &[name]).contains(&name.to_owned()));
            assert!(!chosen(&["ALL", name], &[name]).contains(&name.to_owned()));
        }
    }

    #[test]
    fn unknown_names_are_refused() {
        let capabilities = CapabilityChange {
            add: vec!["FLY".to_owned()],
            drop: Vec::new(),
        };
        let error = choose(&SpecInput {
            capabilities,
            ..SpecInput::default()
        })
        .unwrap_err();
        assert_eq!(error.to_string(), "invalid capability: \"FLY\"");
    }
}
