//! Describes containers for `docker ps`, `docker inspect` and `docker top`.

pub(crate) mod inspect;
pub mod list;
pub mod status;
pub mod top;
