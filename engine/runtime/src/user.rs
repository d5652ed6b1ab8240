//! The user of a container's process: `user[:group]` is looked up in the container's own
//! `/etc/passwd` and `/etc/group`.
//!
//! The files are opened below the container's root file system (`RESOLVE_IN_ROOT`). Therefore a
//! symbolic link in an image cannot make the daemon read the files of the host.

use std::io::Read;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::Directory;

/// Maximum number of bytes that are read from `/etc/passwd` or `/etc/group`.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Highest valid user or group id. Parts of the kernel store ids as signed numbers
/// (CVE-2024-40635).
const MAX_ID: u32 = i32::MAX as u32;

/// User, groups and home directory of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUser {
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
    /// Supplementary groups.
    pub additional_gids: Vec<u32>,
    /// Home directory, used for the variable `HOME`.
    pub home: String,
}

impl Default for ContainerUser {
    fn default() -> Self {
        Self {
            uid: 0,
            gid: 0,
            additional_gids: Vec::new(),
            home: "/root".to_owned(),
        }
    }
}

/// Error of [`resolve`], with runc's messages.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    #[error("unable to find user {0}: no matching entries in passwd file")]
    NoUser(String),
    #[error("unable to find group {0}: no matching entries in group file")]
    NoGroup(String),
    #[error("uids and gids must be in range 0-2147483647")]
    OutOfRange,
    #[error("cannot read {file} of the container")]
    Read {
        file: &'static str,
        #[source]
        source: std::io::Error,
    },
}

struct PasswdEntry {
    name: String,
    uid: u32,
    gid: u32,
    home: String,
}

struct GroupEntry {
    name: String,
    gid: u32,
    members: Vec<String>,
}

/// Looks up `user`, `uid`, `user:group` or `uid:gid` in the files below `rootfs`. An empty `user`
/// is root. `group_add` are additional groups by name or number.
pub fn resolve(
    rootfs: &Directory,
    user: &str,
    group_add: &[String],
) -> Result<ContainerUser, UserError> {
    let passwd = parse_passwd(&read(rootfs, "etc/passwd")?);
    let groups = parse_groups(&read(rootfs, "etc/group")?);
    resolve_in(&passwd, &groups, user, group_add)
}

/// Looks up a user like [`resolve`], but takes the path of the root file system instead of an open
/// directory.
pub fn resolve_at(
    rootfs: &Path,
    user: &str,
    group_add: &[String],
) -> Result<ContainerUser, UserError> {
    let directory =
        Directory::open(rootfs).map_err(|source| UserError::Read { file: "/", source })?;
    resolve(&directory, user, group_add)
}

/// Returns the home directory of a user in a file of the host that is mounted at `/etc/passwd`. As in
/// runc, such a file decides `HOME`, but not the ids. Returns `None` if the path is no readable file or
/// names no home directory for the user. Links do not lead out of `folder`.
pub fn home_in(folder: &Path, passwd: &Path, uid: u32) -> Option<String> {
    let folder = Directory::open(folder).ok()?;
    let text = read_text(folder.open_file(passwd).ok()?).ok()?;
    let entry = parse_passwd(&text)
        .into_iter()
        .find(|entry| entry.uid == uid)?;
    Some(entry.home).filter(|home| !home.is_empty())
}

fn resolve_in(
    passwd: &[PasswdEntry],
    groups: &[GroupEntry],
    user: &str,
    group_add: &[String],
) -> Result<ContainerUser, UserError> {
    let (user, group) = match user.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (user, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    // A number is always an id. Otherwise, an image could give root's id to a user named 1000.
    let number = parse_id(user)?;
    let by_id = |uid| passwd.iter().find(|entry| entry.uid == uid);
    let entry = match number {
        Some(uid) => by_id(uid),
        None => passwd.iter().find(|entry| entry.name == user),
    };
    let mut resolved = match (entry, number) {
        (Some(entry), _) => ContainerUser {
            uid: entry.uid,
            gid: entry.gid,
            additional_gids: Vec::new(),
            // runc knows only the id, so the first user with that id decides.
            home: by_id(entry.uid).unwrap_or(entry).home.clone(),
        },
        (None, Some(uid)) => ContainerUser {
            uid,
            gid: 0,
            additional_gids: Vec::new(),
            home: "/".to_owned(),
        },
        (None, None) => return Err(UserError::NoUser(user.to_owned())),
    };
    match group {
        Some(group) => resolved.gid = group_id(groups, group)?,
        // If no group is given, the user gets the groups that it is a member of.
        None => {
            let name = entry.map_or("", |entry| entry.name.as_str());
            let member = |group: &&GroupEntry| group.members.iter().any(|member| member == name);
            resolved.additional_gids = groups
                .iter()
                .filter(member)
                .map(|group| group.gid)
                .collect();
        }
    }
    for group in group_add {
        resolved.additional_gids.push(group_id(groups, group)?);
    }
    if resolved.uid > MAX_ID || resolved.gid > MAX_ID {
        return Err(UserError::OutOfRange);
    }
    // As in runc and dockerd, the primary group is also a supplementary group (CVE-2022-36109).
    resolved.additional_gids.push(resolved.gid);
    resolved.additional_gids.sort_unstable();
    resolved.additional_gids.dedup();
    if resolved.home.is_empty() {
        resolved.home = "/".to_owned();
    }
    Ok(resolved)
}

fn group_id(groups: &[GroupEntry], group: &str) -> Result<u32, UserError> {
    if let Some(gid) = parse_id(group)? {
        return Ok(gid);
    }
    match groups.iter().find(|entry| entry.name == group) {
        Some(entry) if entry.gid <= MAX_ID => Ok(entry.gid),
        Some(_) => Err(UserError::OutOfRange),
        None => Err(UserError::NoGroup(group.to_owned())),
    }
}

/// Parses a user or group id. Returns `None` if the text is not a number, and an error if the
/// number is out of range.
fn parse_id(text: &str) -> Result<Option<u32>, UserError> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    match text.parse::<u32>() {
        Ok(id) if id <= MAX_ID => Ok(Some(id)),
        _ => Err(UserError::OutOfRange),
    }
}

/// Reads `/etc/passwd` or `/etc/group` of the container. A missing file counts as empty, because
/// minimal images contain neither. So does a folder or a device: `-v` mounts a folder if its source
/// is missing, and `/dev/null` is mounted to hide a file.
fn read(rootfs: &Directory, file: &'static str) -> Result<String, UserError> {
    let opened = match rootfs.open_file(Path::new(file)) {
        Ok(opened) => opened,
        Err(error) if matches!(error.raw_os_error(), Some(2 | 20)) => return Ok(String::new()),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => return Ok(String::new()),
        Err(source) => return Err(UserError::Read { file, source }),
    };
    read_text(opened).map_err(|source| UserError::Read { file, source })
}

fn read_text(file: impl Read) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn parse_passwd(text: &str) -> Vec<PasswdEntry> {
    let entry = |line: &str| {
        let fields: Vec<&str> = line.split(':').collect();
        Some(PasswdEntry {
            name: (*fields.first()?).to_owned(),
            uid: fields.get(2)?.parse().ok()?,
            gid: fields.get(3)?.parse().ok()?,
            home: fields.get(5).copied().unwrap_or_default().to_owned(),
        })
    };
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .filter_map(entry)
        .collect()
}

fn parse_groups(text: &str) -> Vec<GroupEntry> {
    let entry = |line: &str| {
        let fields: Vec<&str> = line.split(':').collect();
        let members = fields.get(3).copied().unwrap_or_default();
        Some(GroupEntry {
            name: (*fields.first()?).to_owned(),
            gid: fields.get(2)?.parse().ok()?,
            members: members
                .split(',')
                .filter(|member| !member.is_empty())
                .map(str::to_owned)
                .collect(),
        })
    };
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .filter_map(entry)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\n# no\nweb:x:33:34::/srv:/bin/sh\nhuge:x:4294967295:0::/:\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlogs:x:40:web,other\naudio:x:29:\n";

    fn resolved(user: &str, add: &[&str]) -> Result<ContainerUser, UserError> {
        let add: Vec<String> = add.iter().map(|group| (*group).to_owned()).collect();
        resolve_in(&parse_passwd(PASSWD), &parse_groups(GROUP), user, &add)
    }

    fn ids(user: &str, add: &[&str]) -> (u32, u32, Vec<u32>, String) {
        let user = resolved(user, add).unwrap();
        (user.uid, user.gid, user.additional_gids, user.home)
    }

    #[test]
    fn users_with_one_id_share_the_first_home() {
        let passwd = parse_passwd("node:x:7:7::/home/node:\napp:x:7:8::/app:\n");
        let user = resolve_in(&passwd, &[], "app", &[]).unwrap();
        assert_eq!((user.gid, user.home.as_str()), (8, "/home/node"));
    }

    #[test]
    fn names_and_numbers_become_ids() {
        assert_eq!(ids("", &[]), (0, 0, vec![0], "/root".to_owned()));
        assert_eq!(ids("web", &[]), (33, 34, vec![34, 40], "/srv".to_owned()));
        assert_eq!(ids("33", &[]), (33, 34, vec![34, 40], "/srv".to_owned()));
        assert_eq!(ids("web:audio", &[]), (33, 29, vec![29], "/srv".to_owned()));
        assert_eq!(
            ids("1000:1001", &["logs", "7"]),
            (1000, 1001, vec![7, 40, 1001], "/".to_owned())
        );
        assert_eq!(ids("1000", &[]), (1000, 0, vec![0], "/".to_owned()));
    }

    #[test]
    fn a_number_is_never_a_name() {
        let passwd = parse_passwd("1000:x:0:0::/root:/bin/sh\n0:x:7:7::/:/bin/sh\n");
        let groups = parse_groups("1000:x:0:\n");
        let ids = |user, add: &[String]| {
            let user = resolve_in(&passwd, &groups, user, add).unwrap();
            (user.uid, user.additional_gids)
        };
        assert_eq!(ids("1000:1000", &[]), (1000, vec![1000]));
        assert_eq!(ids("", &["1000".to_owned()]), (0, vec![0, 1000]));
    }

    #[test]
    fn the_error_names_the_missing_user_or_group() {
        assert_eq!(
            resolved("nobody", &[]).unwrap_err().to_string(),
            "unable to find user nobody: no matching entries in passwd file"
        );
        assert_eq!(
            resolved("web:nogroup", &[]).unwrap_err().to_string(),
            "unable to find group nogroup: no matching entries in group file"
        );
    }

    #[test]
    fn ids_that_overflow_are_refused() {
        for user in [
            "2147483648",
            "4294967296",
            "-1",
            "0:4294967295",
            "huge",
            "99999999999999999999",
        ] {
            assert!(
                matches!(resolved(user, &[]), Err(UserError::OutOfRange)),
                "{user}"
            );
        }
        assert!(matches!(
            resolved("0", &["2147483648"]),
            Err(UserError::OutOfRange)
        ));
    }
}
