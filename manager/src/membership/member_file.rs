//! The file that stores which member of the raft group this manager is. A restarting manager needs
//! it before it can open the log.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_kit::identity::{IdentityError, write_private};
use shoal_proto::codec;
use shoal_proto::id::{ClusterId, NodeId};

/// Contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberFile {
    pub(crate) raft_id: u64,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: ClusterId,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberFileError {
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is malformed", path.display())]
    Malformed {
        path: PathBuf,
        #[source]
        source: codec::DecodeError,
    },
    #[error("cannot store the raft membership of this manager")]
    Write(#[source] IdentityError),
}

impl MemberFile {
    pub(crate) const NAME: &str = "member";

    /// Reads the file. Returns `None` if the node is not in a raft group.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>, MemberFileError> {
        let path = directory.join(Self::NAME);
        match std::fs::read(&path) {
            Ok(bytes) => match codec::decode(&bytes) {
                Ok(file) => Ok(Some(file)),
                Err(source) => Err(MemberFileError::Malformed { path, source }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(MemberFileError::Read { path, source }),
        }
    }

    pub(crate) fn store(&self, directory: &Path) -> Result<(), MemberFileError> {
        write_private(&directory.join(Self::NAME), &codec::encode(self))
            .map_err(MemberFileError::Write)
    }
}
