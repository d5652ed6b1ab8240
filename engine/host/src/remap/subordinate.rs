//! Subordinate IDs: the ranges in `/etc/subuid` and `/etc/subgid` that a user of the host may use
//! in user namespaces.

use std::io;
use std::path::{Path, PathBuf};

use super::{IdMap, IdRange};

/// `--userns-remap=default` selects the user `dockremap`, which exists only for this purpose.
const DEFAULT: &str = "default";
const DEFAULT_USER: &str = "dockremap";

/// Paths of the files that define users, groups and their subordinate IDs.
#[derive(Debug, Clone)]
pub struct AccountFiles {
    pub passwd: PathBuf,
    pub group: PathBuf,
    /// Ranges of subordinate user IDs.
    pub subuid: PathBuf,
    /// Ranges of subordinate group IDs.
    pub subgid: PathBuf,
}

impl Default for AccountFiles {
    fn default() -> Self {
        Self::below(Path::new("/etc"))
    }
}

impl AccountFiles {
    /// Returns the paths of the four files in the directory `folder`.
    pub fn below(folder: &Path) -> Self {
        Self {
            passwd: folder.join("passwd"),
            group: folder.join("group"),
            subuid: folder.join("subuid"),
            subgid: folder.join("subgid"),
        }
    }
}

/// Reason why the value of `--userns-remap` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RemapError {
    /// The value is not of the form `user` or `user:group`.
    #[error("invalid user/group specification in --userns-remap: {0:?}")]
    Form(String),
    /// The user or group does not exist.
    #[error("{kind} {name:?} has no entry in {}", .path.display())]
    Unknown {
        /// Kind of account: `user` or `group`.
        kind: &'static str,
        /// Name or number that the user gave.
        name: String,
        /// File without an entry for the name.
        path: PathBuf,
    },
    /// The value is `default`, but the user `dockremap` does not exist.
    #[error(
        "there is no user {DEFAULT_USER} for --userns-remap=default: create the user with \
         `useradd --system --user-group {DEFAULT_USER}`, and add a line such as \
         `{DEFAULT_USER}:100000:65536` to /etc/subuid and /etc/subgid"
    )]
    NoDefault,
    /// The user has no subordinate IDs.
    #[error(
        "no ranges of ids for user {user:?} in {}: add a line such as `{user}:100000:65536`",
        .path.display()
    )]
    NoRanges {
        user: String,
        /// File without a range for the user.
        path: PathBuf,
    },
    /// A line does not contain a valid range of IDs.
    #[error("invalid range of ids {line:?} in {}", .path.display())]
    Range { line: String, path: PathBuf },
    #[error("cannot read {}", .path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Looks up the ID map for a value of `--userns-remap`: `default`, `user`, `user:group`, `uid` or
/// `uid:gid`. Returns `None` for root, because mapping root to itself changes nothing.
///
/// As in dockerd 28, the group must exist but needs no ranges: the user's entries in `/etc/subuid`
/// and `/etc/subgid` provide both the user IDs and the group IDs.
pub fn resolve(text: &str, files: &AccountFiles) -> Result<Option<IdMap>, RemapError> {
    let mut parts = text.split(':');
    let user = parts.next().unwrap_or_default();
    let group = parts.next();
    if parts.next().is_some() || user.is_empty() || group == Some("") {
        return Err(RemapError::Form(text.to_owned()));
    }

    let wanted = if user == DEFAULT { DEFAULT_USER } else { user };
    let account = match find(&files.passwd, "user", wanted) {
        Err(RemapError::Unknown { .. }) if user == DEFAULT => return Err(RemapError::NoDefault),
        found => found?,
    };

    find(&files.group, "group", group.unwrap_or(wanted))?;
    if account.id == 0 {
        return Ok(None);
    }

    let map = IdMap {
        uids: ranges(&files.subuid, &account)?,
        gids: ranges(&files.subgid, &account)?,
    };
    Ok(Some(map))
}

struct Account {
    name: String,
    id: u32,
}

impl Account {
    /// Parses a line of `/etc/passwd` or `/etc/group`. Both begin with `name:password:id`.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let id = fields.nth(1)?;

        Some(Self {
            name: name.to_owned(),
            id: id.parse().ok()?,
        })
    }
}

fn read(path: &Path) -> Result<String, RemapError> {
    let bytes = std::fs::read(path).map_err(|source| RemapError::Read {
        path: path.to_owned(),
        source,
    })?;
    Ok(shoal_proto::syntax::text::decode_unchecked(&bytes))
}

/// Finds a user or group by its number if `wanted` is a number, and otherwise by its name.
fn find(path: &Path, kind: &'static str, wanted: &str) -> Result<Account, RemapError> {
    let number: Option<u32> = wanted.parse().ok();
    let text = read(path)?;
    text.lines()
        .filter_map(Account::parse)
        .find(|account| number.map_or(account.name == wanted, |number| account.id == number))
        .ok_or_else(|| RemapError::Unknown {
            kind,
            name: wanted.to_owned(),
            path: path.to_owned(),
        })
}

/// Reads the subordinate IDs of a user and maps them to consecutive IDs in the container. Lines
/// with the user's name take precedence over lines with the user's number.
fn ranges(path: &Path, user: &Account) -> Result<Vec<IdRange>, RemapError> {
    let text = match read(path) {
        Err(RemapError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            String::new()
        }
        text => text?,
    };

    let number = user.id.to_string();
    for owner in [user.name.as_str(), number.as_str()] {
        let found = ranges_of(owner, &text, path)?;
        if !found.is_empty() {
            return Ok(found);
        }
    }

    Err(RemapError::NoRanges {
        user: user.name.clone(),
        path: path.to_owned(),
    })
}

/// Parses the lines of `text` that begin with `owner`. `path` is the file's path for errors.
fn ranges_of(owner: &str, text: &str, path: &Path) -> Result<Vec<IdRange>, RemapError> {
    let mut found = Vec::new();
    let mut inside = 0_u32;
    let lines = text.lines().map(str::trim);

    for line in lines.filter(|line| !line.starts_with('#')) {
        let Some((_, range)) = line.split_once(':').filter(|(name, _)| *name == owner) else {
            continue;
        };
        let invalid = || RemapError::Range {
            line: line.to_owned(),
            path: path.to_owned(),
        };

        let (start, count) = range.split_once(':').ok_or_else(invalid)?;
        let outside: u32 = start.parse().map_err(|_| invalid())?;
        let count: u32 = count.parse().map_err(|_| invalid())?;

        // A range that contains the host's root user would give containers root access to the host.
        if count == 0 || outside == 0 || outside.checked_add(count).is_none() {
            return Err(invalid());
        }
        found.push(IdRange {
            inside,
            outside,
            count,
        });
        inside = inside.checked_add(count).ok_or_else(invalid)?;
    }

    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(subuid: &str) -> (tempfile::TempDir, AccountFiles) {
        let folder = tempfile::tempdir().unwrap();
        let files = AccountFiles::below(folder.path());
        std::fs::write(
            &files.passwd,
            "root:x:0:0::/:/bin/sh\nann:x:1000:1000::/:/bin/sh\nbob:x:1001:1:::\n",
        )
        .unwrap();
        std::fs::write(&files.group, "root:x:0:\nann:x:1000:\nstaff:x:50:\n").unwrap();
        std::fs::write(&files.subuid, subuid).unwrap();
        std::fs::write(&files.subgid, "ann:300000:65536\n").unwrap();
        (folder, files)
    }

    #[test]
    fn users_are_found_by_name_and_number_and_ranges_follow_each_other() {
        let (_folder, files) = files("# ranges\nbob:1:1\nann:100000:1000\nann:200000:64536\n");
        for text in ["ann", "ann:staff", "1000", "1000:50", "ann:1000"] {
            let map = resolve(text, &files).unwrap().unwrap();
            let second = IdRange {
                inside: 1000,
                outside: 200_000,
                count: 64536,
            };
            assert_eq!(
                (map.uids[1], map.root()),
                (second, (100_000, 300_000)),
                "{text}"
            );
        }
        assert_eq!(resolve("root", &files).unwrap(), None);
    }

    #[test]
    fn ranges_may_be_given_to_a_number() {
        let (_folder, files) = files("1000:100000:65536\n");
        assert_eq!(
            resolve("ann", &files).unwrap().unwrap().root(),
            (100_000, 300_000)
        );
    }

    #[test]
    fn what_cannot_be_is_refused_in_words() {
        let (_folder, files) = files("ann:0:65536\n");
        let refused = |text: &str| resolve(text, &files).unwrap_err().to_string();
        assert!(refused("a:b:c").contains("invalid user/group specification"));
        assert!(refused("").contains("invalid user/group specification"));
        assert!(refused("eve").contains("user \"eve\" has no entry"));
        assert!(refused("ann:eve").contains("group \"eve\" has no entry"));
        // As in dockerd, the name of the group defaults to the name of the user.
        assert!(refused("bob").contains("group \"bob\" has no entry"));
        assert!(refused("bob:staff").contains("no ranges of ids for user \"bob\""));
        assert!(refused("ann").contains("invalid range of ids \"ann:0:65536\""));
        assert!(refused("default").contains("useradd --system --user-group dockremap"));
    }
}
