//! Modes of files as Go has them, which BuildKit's protocol uses.

/// For each kind of file, the bits of Unix and of Go's `os.FileMode`.
const KINDS: [(u32, u32); 7] = [
    (0o100_000, 0),
    (0o040_000, 1 << 31),
    (0o120_000, 1 << 27),
    (0o010_000, 1 << 25),
    (0o140_000, 1 << 24),
    (0o060_000, 1 << 26),
    (0o020_000, 1 << 26 | 1 << 21),
];

/// The bits setuid, setgid and sticky of Unix and of Go.
const SPECIAL: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// Bits of Go that name the kind.
const GO_KIND: u32 = 1 << 31 | 1 << 27 | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;

const UNIX_KIND: u32 = 0o170_000;

/// Returns a mode of Unix as Go has it.
pub(super) fn to_go(mode: u32) -> u32 {
    let kind = KINDS.iter().find(|kind| kind.0 == mode & UNIX_KIND);
    let special = SPECIAL.iter().filter(|bit| mode & bit.0 != 0);
    special.fold(mode & 0o777 | kind.map_or(0, |kind| kind.1), |mode, bit| {
        mode | bit.1
    })
}

/// Returns a mode of Go as Unix has it, or `None` if Linux has no such files.
pub(super) fn from_go(mode: u32) -> Option<u32> {
    let kind = KINDS.iter().find(|kind| kind.1 == mode & GO_KIND)?;
    let special = SPECIAL.iter().filter(|bit| mode & bit.1 != 0);
    Some(special.fold(mode & 0o777 | kind.0, |mode, bit| mode | bit.0))
}

/// Returns the kind of file in a mode of Unix. macOS has the same bits in a shorter type.
pub(super) fn kind(unix_mode: u32) -> rustix::fs::FileType {
    let bits = u16::try_from(unix_mode & 0o170_000).unwrap_or_default();
    rustix::fs::FileType::from_raw_mode(rustix::fs::RawMode::from(bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_survive_both_ways() {
        for (kind, _) in KINDS {
            for mode in 0..0o10_000 {
                assert_eq!(from_go(to_go(kind | mode)), Some(kind | mode));
            }
        }
        assert_eq!(to_go(0o041_777), 1 << 31 | 1 << 20 | 0o777);
        assert_eq!(from_go(1 << 19), None);
    }
}
