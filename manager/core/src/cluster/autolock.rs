//! Decides which unlock key a cluster has. Each manager then locks its own files with that key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use shoal_proto::id::IdSource;
use shoal_proto::spec::ClusterSpec;

/// Returns the unlock key for a cluster that gets the settings `spec`. `present` is its key
/// so far. A cluster without autolock has the empty key.
pub fn next_key(
    present: &str,
    spec: &ClusterSpec,
    rotates: bool,
    ids: &mut dyn IdSource,
) -> String {
    // As in dockerd, a rotation without autolock has no effect. Some SDKs ask for all rotations at once.
    if !spec.auto_lock_managers {
        return String::new();
    }
    if !present.is_empty() && !rotates {
        return present.to_owned();
    }
    let bits = [ids.next_bits().to_be_bytes(), ids.next_bits().to_be_bytes()];
    format!("SWMKEY-1-{}", STANDARD_NO_PAD.encode(bits.concat()))
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::SequentialIds;

    use super::*;

    fn spec(auto_lock_managers: bool) -> ClusterSpec {
        ClusterSpec {
            auto_lock_managers,
            ..ClusterSpec::default()
        }
    }

    #[test]
    fn the_key_changes_only_on_request() {
        let ids = &mut SequentialIds::default();
        let first = next_key("", &spec(true), false, ids);
        assert_eq!(first.strip_prefix("SWMKEY-1-").map(str::len), Some(43));
        assert_eq!(next_key(&first, &spec(true), false, ids), first);
        assert_ne!(next_key(&first, &spec(true), true, ids), first);
        assert_eq!(next_key(&first, &spec(false), true, ids), "");
    }
}
