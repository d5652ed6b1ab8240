//! Checks and generates names of volumes.

use shoal_kit::entropy::Entropy;
use shoal_proto::error::Failure;

/// Maximum length of a volume name, which is also the maximum length of a directory name.
const LONGEST: usize = 255;

/// Checks the length and the characters of a volume name, as dockerd's `local` driver does.
pub(crate) fn check(name: &str) -> Result<(), Failure> {
    if name.len() == 1 {
        return Err(Failure::invalid(
            "volume name is too short, names should be at least two alphanumeric characters",
        ));
    }
    let bytes = name.as_bytes();
    let starts = bytes.first().is_some_and(u8::is_ascii_alphanumeric);
    if !starts
        || !bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
    {
        return Err(Failure::invalid(format!(
            "{name:?} includes invalid characters for a local volume name, \
             only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. \
             If you intended to pass a host directory, use absolute path"
        )));
    }
    if name.len() > LONGEST {
        return Err(Failure::invalid(format!(
            "volume name is too long, at most {LONGEST} characters are allowed"
        )));
    }
    Ok(())
}

/// Returns the name that a volume's folder has while it is made or removed. Only one volume is in this state at a time,
/// so the end of a long name may be cut off.
pub(super) fn hidden(state: &str, name: &str) -> String {
    let mut hidden = format!(".{state}-{name}");
    hidden.truncate(hidden.floor_char_boundary(LONGEST));
    hidden
}

/// Returns a random name for an anonymous volume: 64 hexadecimal digits.
pub(super) fn random(entropy: &Entropy) -> String {
    let mut bytes = [0; 32];
    entropy.fill(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_as_dockerd_does() {
        for name in ["ab", "a.b_c-d", "0a", &"a".repeat(255)] {
            check(name).unwrap();
        }
        for name in [
            "",
            "a",
            ".a",
            "-a",
            "_a",
            "a/b",
            "..",
            "../a",
            "a b",
            "ä1",
            &"a".repeat(256),
            "a\0b",
        ] {
            check(name).unwrap_err();
        }
        assert_eq!(random(&Entropy::from_seed(1)).len(), 64);
    }
}
