//! Decides which folder a cache mount uses.

/// Whether several steps may use a cache mount at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    Shared,
    /// Each step has a folder of its own while others use theirs.
    Private,
    /// Steps wait for each other.
    Locked,
}

/// Present use of a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Free,
    /// The number of steps that share the folder.
    Shared(usize),
    Alone,
    /// The folder is being made for a step.
    Making(Sharing),
}

impl Use {
    /// Returns the use after another step has begun to use the folder.
    pub(super) fn begun(self, sharing: Sharing) -> Self {
        match (sharing, self) {
            (Sharing::Shared, Self::Shared(steps)) => Self::Shared(steps + 1),
            (Sharing::Shared, _) => Self::Shared(1),
            _ => Self::Alone,
        }
    }

    /// Returns the use after one step has ended.
    pub(super) fn ended(self) -> Self {
        match self {
            Self::Shared(steps) if steps > 1 => Self::Shared(steps - 1),
            _ => Self::Free,
        }
    }

    /// Returns the use after the folder was made.
    pub(super) fn made(self) -> Self {
        match self {
            Self::Making(sharing) => Self::Free.begun(sharing),
            other => other,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice<'a> {
    /// Use the folder with this name.
    Take(&'a str),
    /// Make another folder.
    Make,
    /// Wait until a folder is free.
    Wait,
}

/// Chooses among the folders that fit a mount.
pub(super) fn choose<'a>(
    folders: impl Iterator<Item = (&'a str, Use)>,
    sharing: Sharing,
) -> Choice<'a> {
    let folders: Vec<_> = folders.collect();
    let with = |fits: fn(Use) -> bool| folders.iter().find(|(_, used)| fits(*used));
    let joinable = match sharing {
        Sharing::Shared => with(|used| matches!(used, Use::Shared(_))),
        Sharing::Private | Sharing::Locked => None,
    };
    if let Some((name, _)) = joinable.or_else(|| with(|used| used == Use::Free)) {
        return Choice::Take(name);
    }
    let may_wait = match sharing {
        Sharing::Shared => with(|used| used == Use::Making(Sharing::Shared)).is_some(),
        Sharing::Private => false,
        Sharing::Locked => !folders.is_empty(),
    };
    if may_wait { Choice::Wait } else { Choice::Make }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(folders: &[(&'static str, Use)], sharing: Sharing) -> Choice<'static> {
        choose(folders.iter().copied(), sharing)
    }

    #[test]
    fn sharing_decides_who_waits() {
        use Sharing::{Locked, Private, Shared};
        for sharing in [Shared, Private, Locked] {
            assert_eq!(chosen(&[], sharing), Choice::Make);
            let one_free = [("a", Use::Alone), ("b", Use::Free)];
            assert_eq!(chosen(&one_free, sharing), Choice::Take("b"), "{sharing:?}");
        }

        let in_use = [("a", Use::Shared(1))];
        assert_eq!(chosen(&in_use, Shared), Choice::Take("a"));
        assert_eq!(chosen(&in_use, Private), Choice::Make);
        assert_eq!(chosen(&in_use, Locked), Choice::Wait);

        let locked = [("a", Use::Alone)];
        assert_eq!(chosen(&locked, Shared), Choice::Make);
        assert_eq!(chosen(&locked, Locked), Choice::Wait);

        // Two steps that begin together share the folder that one of them makes.
        let making = [("a", Use::Making(Shared))];
        assert_eq!(chosen(&making, Shared), Choice::Wait);
        assert_eq!(chosen(&making, Private), Choice::Make);
    }

    #[test]
    fn a_folder_is_free_after_the_last_step() {
        let used = Use::Making(Sharing::Shared).made().begun(Sharing::Shared);
        assert_eq!(used, Use::Shared(2));
        assert_eq!(used.ended(), Use::Shared(1));
        assert_eq!(used.ended().ended(), Use::Free);
        assert_eq!(Use::Free.begun(Sharing::Locked).ended(), Use::Free);
    }
}
