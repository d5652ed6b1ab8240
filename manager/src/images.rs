//! The manager's answers about images: their tags, copies, logins and advisories.

pub(crate) mod advisories;
pub(crate) mod copies;
pub(crate) mod logins;
pub(crate) mod spread;
pub(crate) mod tags;
