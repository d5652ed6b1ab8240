//! Translates the users and groups that access control lists name. The kernel stores such a list in an extended
//! attribute, with host IDs.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;

use shoal_engine_sys::fs;

use super::{IdMap, IdRange};

/// Names of the extended attributes that hold access control lists.
pub const ACL_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// Length of the version at the beginning of a list.
const HEAD: usize = 4;
/// Kinds of entries that have an ID.
const USER: u16 = 2;
const GROUP: u16 = 8;

type Translation = fn(&[IdRange], u32) -> Option<u32>;

impl IdMap {
    /// Returns the value that an extended attribute of a container's file has in an image.
    pub fn attribute_inside(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        self.translate(name, value, IdRange::to_container)
    }

    /// Returns the value that an extended attribute of an image's file has in a container's folder on the host.
    pub fn attribute_on_host(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        self.translate(name, value, IdRange::to_host)
    }

    /// Changes the lists of a container's file to those that it has in an image.
    pub fn lists_to_image(&self, file: impl AsFd) -> io::Result<()> {
        self.change_lists(file, IdRange::to_container)
    }

    /// Changes the lists of an image's file to those that it has in a container's folder on the host.
    pub fn lists_to_host(&self, file: impl AsFd) -> io::Result<()> {
        self.change_lists(file, IdRange::to_host)
    }

    fn change_lists(&self, file: impl AsFd, other_side: Translation) -> io::Result<()> {
        for name in ACL_ATTRIBUTES {
            if let Some(list) = fs::attribute(&file, OsStr::new(name))? {
                let list = self.translate(name.as_bytes(), list, other_side);
                fs::set_attribute(&file, OsStr::new(name), &list)?;
            }
        }
        Ok(())
    }

    /// Leaves out the entries for IDs that are not mapped: on the other side, they would mean somebody else.
    fn translate(&self, name: &[u8], value: Vec<u8>, other_side: Translation) -> Vec<u8> {
        let is_list = ACL_ATTRIBUTES.iter().any(|known| known.as_bytes() == name);
        let Some((head, entries)) = value.split_at_checked(HEAD).filter(|_| is_list) else {
            return value;
        };
        let mut list = head.to_vec();
        for &[kind_0, kind_1, rights_0, rights_1, id @ ..] in entries.as_chunks::<8>().0 {
            let id = u32::from_le_bytes(id);
            let id = match u16::from_le_bytes([kind_0, kind_1]) {
                USER => other_side(&self.uids, id),
                GROUP => other_side(&self.gids, id),
                _ => Some(id),
            };
            if let Some(id) = id {
                list.extend([kind_0, kind_1, rights_0, rights_1]);
                list.extend(id.to_le_bytes());
            }
        }
        list
    }
}
