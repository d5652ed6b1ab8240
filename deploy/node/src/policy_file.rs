//! The node's copy of the cluster's image policy, which holds while no manager is reachable.

use std::io::ErrorKind;
use std::path::Path;

use shoal_kit::identity::write_private;
use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::spec::ImagePolicy;

const NAME: &str = "image-policy";

pub(crate) fn decode(encoded: &[u8]) -> Result<ImagePolicy, Failure> {
    if encoded.is_empty() {
        return Ok(ImagePolicy::default());
    }
    codec::decode(encoded).map_err(|error| Failure::internal(&error))
}

fn stored(data_dir: &Path) -> Result<Vec<u8>, Failure> {
    match std::fs::read(data_dir.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        other => other.map_err(|error| Failure::internal(&error)),
    }
}

pub(crate) fn read(data_dir: &Path) -> Result<ImagePolicy, Failure> {
    let policy = stored(data_dir).and_then(|encoded| decode(&encoded));
    policy.map_err(|failure| {
        let path = data_dir.join(NAME);
        Failure::unavailable(format!("cannot read {}: {failure}", path.display()))
    })
}

/// Stores the policy of a session, if it has changed.
pub(crate) fn write(data_dir: &Path, encoded: &[u8]) -> Result<(), Failure> {
    if stored(data_dir).is_ok_and(|stored| stored == encoded) {
        return Ok(());
    }
    write_private(&data_dir.join(NAME), encoded).map_err(|error| Failure::internal(&error))
}

#[cfg(test)]
mod tests {
    use shoal_proto::spec::Enforcement;

    use super::*;

    #[test]
    fn a_damaged_file_does_not_switch_the_policy_off() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert!(read(folder).unwrap().is_default());

        std::fs::write(folder.join(NAME), "damaged").unwrap();
        assert!(read(folder).unwrap_err().message.contains(NAME));

        let policy = ImagePolicy {
            enforcement: Enforcement::Refuse,
            ..ImagePolicy::default()
        };
        write(folder, &codec::encode(&policy)).unwrap();
        assert_eq!(read(folder), Ok(policy));

        write(folder, &[]).unwrap();
        assert!(read(folder).unwrap().is_default());
    }
}
