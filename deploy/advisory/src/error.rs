use shoal_proto::codec::DecodeError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input is at fault. The text names the file inside an archive.
    #[error("{0}")]
    Invalid(String),
    #[error("cannot use the temporary file")]
    Spool(#[from] std::io::Error),
    #[error(transparent)]
    Storage(#[from] redb::Error),
    #[error("the database is damaged")]
    Damaged(#[from] DecodeError),
}

impl Error {
    pub(crate) fn storage(error: impl Into<redb::Error>) -> Self {
        Self::Storage(error.into())
    }
}

impl From<redb::StorageError> for Error {
    fn from(error: redb::StorageError) -> Self {
        Self::storage(error)
    }
}

impl From<redb::TableError> for Error {
    fn from(error: redb::TableError) -> Self {
        Self::storage(error)
    }
}
