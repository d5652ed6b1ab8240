//! The sizes that follow from the budget of the logs.

use shoal_host::options::LogBudget;

const MIB: u64 = 1 << 20;
const LARGEST_DEFAULT_BYTES: u64 = 5 << 30;
/// With the default settings, the pressure on a large disk ends below this free space.
const LARGEST_MARGIN_BYTES: u64 = 4 << 30;
/// A rotation renames all files of a log, and a reader opens all of them.
const MOST_FILES: u64 = 256;

#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Disk {
    /// Returns the bytes that logs leave to others.
    pub(super) fn margin(self) -> u64 {
        (self.total_bytes / 10).min(LARGEST_MARGIN_BYTES)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget {
    bytes: u64,
}

impl Budget {
    pub(super) fn new(option: LogBudget, disk: Disk) -> Option<Self> {
        let bytes = match option {
            LogBudget::Off => return None,
            // Some file systems report no size.
            LogBudget::Default if disk.total_bytes == 0 => LARGEST_DEFAULT_BYTES,
            LogBudget::Default => (disk.total_bytes / 10).clamp(MIB, LARGEST_DEFAULT_BYTES),
            LogBudget::Bytes(bytes) => bytes,
        };
        Some(Self { bytes })
    }

    /// Returns the size at which a log is rotated, which is the amount that it loses at a time.
    pub(crate) fn file_bytes(self) -> u64 {
        let small = (self.bytes / 32).clamp(MIB / 4, 20 * MIB);
        small.max(self.bytes / MOST_FILES)
    }

    pub(crate) fn files(self) -> u32 {
        (self.bytes / self.file_bytes()).clamp(2, MOST_FILES) as u32
    }

    /// Returns the space that logs of `used_bytes` may have now. On a disk that other data fills, they leave the last
    /// tenth to that data, but keep a quarter of the budget.
    pub(super) fn limit(self, used_bytes: u64, disk: Disk) -> u64 {
        let room = used_bytes.saturating_add(disk.free_bytes);
        match disk.total_bytes {
            0 => self.bytes,
            _ => room
                .saturating_sub(disk.margin())
                .clamp(self.bytes / 4, self.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(total_mib: u64, free_mib: u64) -> Disk {
        Disk {
            total_bytes: total_mib * MIB,
            free_bytes: free_mib * MIB,
        }
    }

    #[test]
    fn the_default_is_a_tenth_of_the_disk_and_one_log_stays_within_it() {
        for (total, expected) in [(300, 30), (20_000, 2_000), (1_000_000, 5_120), (0, 5_120)] {
            let budget = Budget::new(LogBudget::Default, disk(total, total)).unwrap();
            assert_eq!(budget.limit(0, disk(total, total)), expected * MIB);

            let largest = budget.file_bytes() * u64::from(budget.files());
            assert!((budget.bytes * 9 / 10..=budget.bytes).contains(&largest));
        }
        assert_eq!(Budget::new(LogBudget::Off, disk(300, 300)), None);
    }

    #[test]
    fn logs_make_room_for_other_data() {
        let budget = Budget::new(LogBudget::Default, disk(1000, 1000)).unwrap();
        let limit = |used, free| budget.limit(used * MIB, disk(1000, free)) / MIB;
        assert_eq!(limit(100, 100), 100);
        assert_eq!(limit(100, 60), 60);
        assert_eq!(limit(60, 100), 60);
        assert_eq!(limit(60, 0), 25);
    }
}
