//! The addresses in use on one network, as a persistent bitmap.

use std::net::Ipv4Addr;

use imbl::OrdMap;

/// The addresses of a network that are in use or reserved.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressSpace {
    /// Bitmaps of 64 addresses each. If a bitmap is missing, all its addresses are free.
    words: OrdMap<u32, u64>,
    used: u32,
    /// The last allocated address. The search continues after it, so a released address is reused
    /// as late as possible.
    pub(crate) cursor: u32,
}

impl PartialEq for AddressSpace {
    /// Compares only the addresses. The cursor affects the order of allocation, not the contents.
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words
    }
}

impl AddressSpace {
    pub(crate) fn contains(&self, addr: Ipv4Addr) -> bool {
        let bits = u32::from(addr);
        self.words
            .get(&(bits >> 6))
            .is_some_and(|word| word & (1 << (bits & 63)) != 0)
    }

    /// Number of addresses in use or reserved.
    pub(crate) const fn used(&self) -> u32 {
        self.used
    }

    /// Number of addresses in use or reserved from `first` to `last`.
    pub(crate) fn used_in(&self, first: Ipv4Addr, last: Ipv4Addr) -> u64 {
        let (first, last) = (first.to_bits(), last.to_bits());
        if last < first {
            return 0;
        }
        let count = |(index, word): (&u32, &u64)| {
            let from_first = u64::MAX << first.saturating_sub(index << 6);
            let to_last = u64::MAX >> (index << 6 | 63).saturating_sub(last);
            u64::from((word & from_first & to_last).count_ones())
        };
        self.words.range(first >> 6..=last >> 6).map(count).sum()
    }

    /// Marks an address as used. Returns false if it was used already.
    pub(crate) fn take(&mut self, addr: Ipv4Addr) -> bool {
        let bits = u32::from(addr);
        let word = self.words.entry(bits >> 6).or_insert(0);
        if *word & (1 << (bits & 63)) != 0 {
            return false;
        }

        *word |= 1 << (bits & 63);
        self.used += 1;
        true
    }

    pub(crate) fn release(&mut self, addr: Ipv4Addr) {
        let bits = u32::from(addr);
        let Some(word) = self.words.get_mut(&(bits >> 6)) else {
            return;
        };
        if *word & (1 << (bits & 63)) == 0 {
            return;
        }

        *word &= !(1 << (bits & 63));
        self.used -= 1;
        if *word == 0 {
            self.words.remove(&(bits >> 6));
        }
    }

    /// Returns the next address that is free in both `self` and `also`. Each range is a first and a last
    /// address. The search starts after the cursor, goes on in the following ranges, and wraps around.
    pub(crate) fn next_free(
        &self,
        also: Option<&Self>,
        ranges: &[(Ipv4Addr, Ipv4Addr)],
    ) -> Option<Ipv4Addr> {
        let ranges = ranges
            .iter()
            .map(|(first, last)| (first.to_bits(), last.to_bits()));
        let present = ranges
            .clone()
            .enumerate()
            .find(|(_, (first, last))| (*first..=*last).contains(&self.cursor));
        let rest = present.and_then(|(_, (_, last))| Some((self.cursor.checked_add(1)?, last)));
        let passed = present.map_or(0, |(index, _)| index + 1);

        rest.into_iter()
            .chain(ranges.clone().skip(passed))
            .chain(ranges.take(passed))
            .filter(|(first, last)| first <= last)
            .find_map(|(first, last)| self.search_both(also, first, last))
            .map(Ipv4Addr::from)
    }

    fn search_both(&self, also: Option<&Self>, first: u32, last: u32) -> Option<u32> {
        let mut start = first;
        loop {
            let found = self.search(start, last)?;
            if !also.is_some_and(|also| also.contains(found.into())) {
                return Some(found);
            }

            start = found.checked_add(1).filter(|start| *start <= last)?;
        }
    }

    /// Returns the first free address in `first..=last`. Skips a whole bitmap of 64 addresses if
    /// all of them are used.
    fn search(&self, first: u32, last: u32) -> Option<u32> {
        let mut expected = first >> 6;
        let mut at = first;
        for (index, word) in self.words.range(expected..=last >> 6) {
            if *index != expected {
                return Some(at);
            }

            let free = !word & (u64::MAX << (at & 63));
            if free != 0 {
                let found = (index << 6) + free.trailing_zeros();
                return (found <= last).then_some(found);
            }

            expected = index.checked_add(1)?;
            at = expected.checked_mul(64)?;
        }

        (at <= last).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn addr(last: u32) -> Ipv4Addr {
        Ipv4Addr::from(0x0a00_0000 + last)
    }

    #[test]
    fn an_address_rests_until_the_search_comes_round() {
        let mut space = AddressSpace::default();
        for expected in 1..=3 {
            let found = space.next_free(None, &[(addr(1), addr(4))]).unwrap();
            assert_eq!(found, addr(expected));
            assert!(space.take(found));
            space.cursor = u32::from(found);
        }

        space.release(addr(1));
        assert_eq!(space.next_free(None, &[(addr(1), addr(4))]), Some(addr(4)));
        space.take(addr(4));
        space.cursor = u32::from(addr(4));
        assert_eq!(space.next_free(None, &[(addr(1), addr(4))]), Some(addr(1)));
        space.take(addr(1));
        assert_eq!(space.next_free(None, &[(addr(1), addr(4))]), None);
    }

    #[test]
    fn the_search_passes_through_all_ranges_before_it_comes_round() {
        let ranges = [(addr(20), addr(21)), (addr(1), addr(2))];
        let mut space = AddressSpace::default();
        for expected in [20, 21, 1, 2, 20] {
            assert_eq!(space.next_free(None, &ranges), Some(addr(expected)));
            space.cursor = u32::from(addr(expected));
        }
    }

    #[test]
    fn the_end_of_the_address_range_is_no_trap() {
        let mut space = AddressSpace::default();
        let last = Ipv4Addr::BROADCAST;
        assert!(space.take(last));
        space.cursor = u32::MAX;
        assert_eq!(space.next_free(None, &[(last, last)]), None);
        let first = Ipv4Addr::from(u32::MAX - 1);
        assert_eq!(space.next_free(None, &[(first, last)]), Some(first));
    }

    proptest! {
        #[test]
        fn agrees_with_a_set(
            operations in prop::collection::vec((any::<bool>(), 0u32..300), 0..400),
            cursor in 0u32..400,
        ) {
            let mut space = AddressSpace::default();
            let mut model = BTreeSet::new();
            for (take, index) in operations {
                if take {
                    prop_assert_eq!(space.take(addr(index)), model.insert(index));
                } else {
                    space.release(addr(index));
                    model.remove(&index);
                }

                prop_assert_eq!(space.used() as usize, model.len());
            }

            space.cursor = u32::from(addr(cursor));
            let found = space.next_free(None, &[(addr(10), addr(290))]);
            let expected = (cursor + 1..=290)
                .chain(10..=290)
                .find(|i| (10..=290).contains(i) && !model.contains(i));
            prop_assert_eq!(found, expected.map(addr));
            let mut other = AddressSpace::default();
            (0..300).step_by(3).for_each(|index| assert!(other.take(addr(index))));
            let found = space.next_free(Some(&other), &[(addr(10), addr(290))]);
            let expected = (cursor + 1..=290)
                .chain(10..=290)
                .find(|i| (10..=290).contains(i) && !model.contains(i) && i % 3 != 0);
            prop_assert_eq!(found, expected.map(addr));
        }
    }
}
