//! The options `allow` and `password`, in the form in which the cluster stores them and proxies enforce them.
//!
//! ## Design notes
//! Each route of a host with a guard travels with [`CLOSED_PATH`], and has its real path in a [`Gate`], beside the
//! guard. A program that drops the guard drops the path, too, and so never serves the route to everybody.

use std::collections::BTreeMap;
use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Private, is_below};

/// A path that no request can have.
pub const CLOSED_PATH: &str = "/#";

const MAX_USERS: usize = 100;
/// A check with this cost takes about a second.
const MAX_COST: u8 = 14;

/// The bcrypt hash of each user's password.
pub type Users = BTreeMap<String, Private>;

/// The conditions that a visitor has to meet. The default has none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Guard {
    /// Empty for all addresses.
    pub allowed: Vec<IpNet>,
    /// `None` if no login is needed. Empty if the holder of this value lacks the passwords.
    pub users: Option<Users>,
}

/// The real path and the guard of a route that travels with [`CLOSED_PATH`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gate {
    pub path: String,
    pub guard: Guard,
}

/// The guard of a host and a path, which the cluster stores beside the specs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredGuard {
    pub allowed: Vec<IpNet>,
    pub users: Option<Users>,
    /// Whether shorter paths supply the options that this one lacks. Only an admin or an upgrade ends that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inherits: bool,
    /// Whether no admin has chosen the options, so that a deployer can lift them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_deployers: bool,
    /// Whether a file has had `allow`, and so lifts the option by dropping it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_allow_in_file: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_password_in_file: bool,
}

/// The guards of one host by their paths. A path comes before those below it.
pub type HostGuards = BTreeMap<String, StoredGuard>;

impl StoredGuard {
    pub fn guard(&self) -> Guard {
        Guard {
            allowed: self.allowed.clone(),
            users: self.users.clone(),
        }
    }

    pub fn has_options(&self) -> bool {
        !self.allowed.is_empty() || self.users.is_some()
    }

    /// Returns whether the path would have the same guard without this record.
    pub fn is_needless(&self) -> bool {
        self.inherits && !self.has_options()
    }
}

/// Returns the guard of a path. Each option comes from the nearest guard at or above the path that `counts`.
pub fn guard_at(guards: &HostGuards, path: &str, counts: fn(&StoredGuard) -> bool) -> Guard {
    let mut found = Guard::default();
    for (_, stored) in guards.iter().filter(|(own, _)| is_below(path, own)) {
        if !stored.inherits {
            found = Guard::default();
        }
        if counts(stored) && !stored.allowed.is_empty() {
            found.allowed.clone_from(&stored.allowed);
        }
        if counts(stored) && stored.users.is_some() {
            found.users.clone_from(&stored.users);
        }
    }
    found
}

/// Writes the options as a route has them, without the users.
impl fmt::Display for Guard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::from_iter(self.allowed.iter().map(|one| format!("allow={one}")));
        words.extend(self.users.is_some().then(|| "password".to_owned()));
        formatter.write_str(&words.join(","))
    }
}

impl Guard {
    pub fn is_open(&self) -> bool {
        self.allowed.is_empty() && self.users.is_none()
    }

    pub fn lacks_passwords(&self) -> bool {
        self.users.as_ref().is_some_and(Users::is_empty)
    }

    /// Returns whether this guard refuses every visitor that `other` refuses.
    pub fn is_as_strict_as(&self, other: &Self) -> bool {
        self.has_addresses_within(other) && self.has_users_within(other)
    }

    /// Returns this guard with the options of `floor` in place of those that are looser or missing.
    pub fn at_least(mut self, floor: &Self) -> Self {
        if !self.has_addresses_within(floor) {
            self.allowed.clone_from(&floor.allowed);
        }
        if !self.has_users_within(floor) {
            self.users.clone_from(&floor.users);
        }
        self
    }

    fn has_addresses_within(&self, other: &Self) -> bool {
        let is_inside = |own: &IpNet| other.allowed.iter().any(|wider| wider.contains(own));
        other.allowed.is_empty() || !self.allowed.is_empty() && self.allowed.iter().all(is_inside)
    }

    fn has_users_within(&self, other: &Self) -> bool {
        match (&self.users, &other.users) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(own), Some(all)) => own.iter().all(|(name, hash)| all.get(name) == Some(hash)),
        }
    }
}

/// Reads a file as `htpasswd -B` writes it. A refusal names the line, but quotes nothing of it.
pub fn parse_users(file: &[u8]) -> Result<Users, String> {
    // Managers of every level must read a stored secret alike, so `text::decode` would accept too much.
    let text = str::from_utf8(file).map_err(|_| "it is not text in UTF-8")?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let mut users = Users::new();
    for (number, line) in (1..).zip(lines) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let (name, hash) = parse_user(line).map_err(|cause| format!("line {number} {cause}"))?;
        if users.insert(name.into(), Private(hash.into())).is_some() {
            return Err(format!("line {number} repeats a user"));
        }
        if users.len() > MAX_USERS {
            return Err(format!("it has over {MAX_USERS} users"));
        }
    }

    match users.is_empty() {
        true => Err("it has no user".into()),
        false => Ok(users),
    }
}

fn parse_user(line: &str) -> Result<(&str, &str), String> {
    let parts = line.split_once(':').filter(|(name, _)| !name.is_empty());
    let (name, hash) = parts.ok_or("is not USER:HASH")?;
    match cost_of(hash) {
        Some(4..=MAX_COST) => Ok((name, hash)),
        Some(_) => Err(format!("has a cost that is not from 4 to {MAX_COST}")),
        None => Err("has no hash of bcrypt: use htpasswd -B".into()),
    }
}

fn cost_of(hash: &str) -> Option<u8> {
    let ["", "2a" | "2b" | "2y", cost, rest] = Vec::from_iter(hash.split('$'))[..] else {
        return None;
    };
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"./".contains(&byte);
    let is_valid = cost.len() == 2 && rest.len() == 53 && rest.bytes().all(is_digit);
    cost.parse().ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(name: &str, cost: &str) -> String {
        format!("{name}:$2y${cost}${}\r\n", "a".repeat(53))
    }

    #[test]
    fn only_files_with_affordable_bcrypt_are_read() {
        let file = format!("# staff\n\n{}{}", line("ann", "05"), line("bob", "14"));
        assert_eq!(parse_users(file.as_bytes()).unwrap().len(), 2);

        let many = String::from_iter((0..101).map(|name| line(&name.to_string(), "05")));
        for (file, cause) in [
            ("", "no user"),
            ("hunter2", "line 1 is not USER:HASH"),
            ("ann:hunter2", "use htpasswd -B"),
            ("ann:$apr1$salt$hunter2", "use htpasswd -B"),
            (&line("ann", "15"), "from 4 to 14"),
            (&line("ann", "05").repeat(2), "line 2 repeats"),
            (&many, "over 100"),
        ] {
            let refusal = parse_users(file.as_bytes()).unwrap_err();
            assert!(refusal.contains(cause), "{refusal}");
            assert!(!refusal.contains("hunter2"));
        }
    }

    #[test]
    fn a_stricter_guard_has_no_further_address_or_user() {
        let guard = |subnets: &str, names: &str| {
            let file = String::from_iter(names.split_whitespace().map(|name| line(name, "05")));
            let subnets = subnets.split_whitespace().map(|one| one.parse().unwrap());
            Guard {
                allowed: subnets.collect(),
                users: parse_users(file.as_bytes()).ok(),
            }
        };

        let admins = guard("10.0.0.0/8", "ann bob");
        assert!(admins.is_as_strict_as(&Guard::default()));
        for (subnets, names, expected) in [
            ("10.0.0.0/8", "ann bob", true),
            ("10.1.0.0/16", "ann", true),
            ("10.0.0.0/8 ::/0", "ann bob", false),
            ("", "ann bob", false),
            ("10.0.0.0/8", "ann eve", false),
            ("10.0.0.0/8", "", false),
        ] {
            let found = guard(subnets, names).is_as_strict_as(&admins);
            assert_eq!(found, expected, "{subnets} {names}");
        }
    }
}
