//! An index of pairs of ids, such as the tasks on each network.

use std::marker::PhantomData;

use imbl::OrdSet;
use shoal_proto::id::Id;

/// The set holds bits, because the compiler would copy its code for each pair of types.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Relation<A, B>(OrdSet<(u128, u128)>, PhantomData<(A, B)>);

impl<A: Id, B: Id> Relation<A, B> {
    pub(super) fn insert(&mut self, first: A, second: B) {
        self.0.insert((first.bits(), second.bits()));
    }

    pub(super) fn remove(&mut self, first: A, second: B) {
        self.0.remove(&(first.bits(), second.bits()));
    }

    /// Returns the ids that are paired with `first`, in ascending order.
    pub(super) fn of(&self, first: A) -> impl Iterator<Item = B> {
        let pairs = self.0.range((first.bits(), 0)..=(first.bits(), u128::MAX));
        pairs.map(|(_, second)| B::from_bits(*second))
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (A, B)> {
        let pairs = self.0.iter();
        pairs.map(|(first, second)| (A::from_bits(*first), B::from_bits(*second)))
    }
}
