//! Owners of copied files, by name or number.

use std::io::Read;
use std::path::Path;

use shoal_buildkit::pb;
use shoal_buildkit::pb::user_opt::User;
use shoal_engine_sys::fs::{Directory, is_missing};

use crate::BuildError;

/// Maximum size of `/etc/passwd` and `/etc/group` in bytes.
const LONGEST: u64 = 16 << 20;

/// Returns the input in which the name of a user or group is looked up.
pub(super) fn inputs(owner: &pb::ChownOpt) -> impl Iterator<Item = i64> {
    let options = [&owner.user, &owner.group].into_iter().flatten();
    options.filter_map(|option| match &option.user {
        Some(User::ByName(named)) if !named.name.is_empty() => Some(named.input),
        _ => None,
    })
}

/// Finds the numbers of an owner. `files` opens the root directory of an input. Without a group, the user's own
/// applies, or the group with the number of the user.
pub(super) fn resolve<D: std::borrow::Borrow<Directory>>(
    owner: &pb::ChownOpt,
    files: impl Fn(i64) -> Result<D, BuildError>,
) -> Result<(u32, u32), BuildError> {
    let (uid, own_gid) = match owner.user.as_ref().and_then(|user| user.user.as_ref()) {
        None => (0, 0),
        Some(User::ById(id)) => (*id, *id),
        Some(User::ByName(named)) if named.name.is_empty() => (0, 0),
        Some(User::ByName(named)) => {
            let passwd = read(files(named.input)?.borrow(), "/etc/passwd")?;
            let fields = find(&passwd, &named.name);
            let known = fields.and_then(|fields| Some((number(&fields, 2)?, number(&fields, 3)?)));
            let numeric = named.name.parse().ok().map(|id| (id, id));
            known
                .or(numeric)
                .ok_or_else(|| unknown("user", &named.name, "/etc/passwd"))?
        }
    };
    let gid = match owner.group.as_ref().and_then(|group| group.user.as_ref()) {
        None => own_gid,
        Some(User::ById(id)) => *id,
        Some(User::ByName(named)) if named.name.is_empty() => own_gid,
        Some(User::ByName(named)) => {
            let groups = read(files(named.input)?.borrow(), "/etc/group")?;
            let known = find(&groups, &named.name).and_then(|fields| number(&fields, 2));
            known
                .or_else(|| named.name.parse().ok())
                .ok_or_else(|| unknown("group", &named.name, "/etc/group"))?
        }
    };
    Ok((uid, gid))
}

fn unknown(kind: &str, name: &str, file: &str) -> BuildError {
    BuildError::invalid(format!(
        "the {kind} {name:?} of the new files is unknown: {file} of this stage does not contain it; add it \
         before this instruction, or use its number"
    ))
}

/// Returns the text of a file, or an empty one if there is none.
fn read(root: &Directory, path: &str) -> Result<Vec<u8>, BuildError> {
    let file = match root.open_file(Path::new(path)) {
        Err(error) if is_missing(&error) => {
            return Ok(Vec::new());
        }
        file => file.map_err(|error| BuildError::from(error).context(path))?,
    };
    let mut text = Vec::new();
    file.take(LONGEST).read_to_end(&mut text)?;
    Ok(text)
}

/// Returns the fields of the first line with this name.
fn find<'a>(text: &'a [u8], name: &str) -> Option<Vec<&'a [u8]>> {
    let lines = text.split(|byte| *byte == b'\n');
    let mut lines = lines.map(|line| line.split(|byte| *byte == b':').collect::<Vec<_>>());
    lines.find(|fields| fields.len() > 2 && fields[0] == name.as_bytes())
}

fn number(fields: &[&[u8]], index: usize) -> Option<u32> {
    std::str::from_utf8(fields.get(index)?)
        .ok()?
        .trim()
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_name(name: &str) -> Option<pb::UserOpt> {
        let user = User::ByName(pb::NamedUserOpt {
            name: name.to_owned(),
            input: 0,
        });
        Some(pb::UserOpt { user: Some(user) })
    }

    fn by_id(id: u32) -> Option<pb::UserOpt> {
        let user = Some(User::ById(id));
        Some(pb::UserOpt { user })
    }

    #[test]
    fn owners_are_found_in_the_files_of_the_stage() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("etc")).unwrap();
        let passwd = "root:x:0:0::/:/bin/sh\napp:x:1234:2345::/:/bin/sh\n";
        std::fs::write(folder.path().join("etc/passwd"), passwd).unwrap();
        std::fs::write(
            folder.path().join("etc/group"),
            "app:x:2345:\nstaff:x:50:\n",
        )
        .unwrap();
        let find = |user, group| {
            let owner = pb::ChownOpt { user, group };
            resolve(&owner, |_| Ok(Directory::open(folder.path())?))
        };
        assert_eq!(find(by_name("app"), None).unwrap(), (1234, 2345));
        assert_eq!(find(by_name("app"), by_name("")).unwrap(), (1234, 2345));
        assert_eq!(find(by_name("app"), by_name("staff")).unwrap(), (1234, 50));
        assert_eq!(find(by_id(77), None).unwrap(), (77, 77));
        assert_eq!(find(by_id(77), by_id(88)).unwrap(), (77, 88));
        assert_eq!(find(None, by_id(50)).unwrap(), (0, 50));
        assert_eq!(find(by_name("99"), None).unwrap(), (99, 99));
        for (user, group, name) in [("nosuch", "app", "nosuch"), ("app", "none", "none")] {
            let refused = find(by_name(user), by_name(group)).unwrap_err();
            assert!(refused.failure.message.contains(name), "{refused}");
        }
    }

    #[test]
    fn a_numeric_owner_needs_no_files() {
        let owner = pb::ChownOpt {
            user: by_id(1000),
            group: None,
        };
        let found = resolve::<Directory>(&owner, |_| panic!("no file is needed"));
        assert_eq!(found.unwrap(), (1000, 1000));
    }
}
