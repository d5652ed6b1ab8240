//! The checks of the passwords of backup targets.

use shoal_proto::object::backup::Target;
use shoal_proto::syntax::text::is_pem_header;

use crate::check::{BACKUP_PASSWORD, BACKUP_PASSWORD_CHANGE};
use crate::finding::{Finding, Object};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordFault {
    PemHeader,
    UnfinishedChange,
}

impl PasswordFault {
    pub fn of(target: &Target) -> Option<Self> {
        let mut all = target.former_passwords.iter().chain([&target.password]);
        if all.any(|password| is_pem_header(password.reveal())) {
            return Some(Self::PemHeader);
        }
        (!target.former_passwords.is_empty()).then_some(Self::UnfinishedChange)
    }
}

pub(super) fn check((name, fault): (&String, &PasswordFault)) -> Finding {
    let check = match fault {
        PasswordFault::PemHeader => BACKUP_PASSWORD,
        PasswordFault::UnfinishedChange => BACKUP_PASSWORD_CHANGE,
    };
    let cure = format!("shoal backup target password --password-file NEW_FILE {name}");
    check.found(&Object::new("target", name), "", cure)
}
