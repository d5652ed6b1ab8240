//! Translates the users and groups that access control lists name. The kernel stores such a list in an extended
//! attribute, with host IDs.

use super::{IdMap, IdRange};

/// Names of the extended attributes that hold access control lists.
pub const ACL_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// Length of the version at the beginning of a list.
const HEAD: usize = 4;
/// Kinds of entries that have an ID.
const USER: u16 = 2;
const GROUP: u16 = 8;

impl IdMap {
    /// Returns the value that an extended attribute of a container's file has in an image.
    pub fn attribute_inside(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        self.translate(name, value, IdRange::to_container)
    }

    /// Returns the value that an extended attribute of an image's file has in a container's folder on the host.
    pub fn attribute_on_host(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        self.translate(name, value, IdRange::to_host)
    }

    /// Leaves out the entries for IDs that are not mapped: on the other side, they would mean somebody else.
    fn translate(
        &self,
        name: &[u8],
        value: Vec<u8>,
        other_side: fn(&[IdRange], u32) -> Option<u32>,
    ) -> Vec<u8> {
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
