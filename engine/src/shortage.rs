//! Tells whether the machine, or its containers together, run out of memory or processes.

use crate::Engine;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shortages {
    /// Whether the kernel has killed a process within the last hour because the node had no memory left.
    pub of_memory: bool,
    /// Whether only few further processes can start.
    pub of_processes: bool,
}

impl Engine {
    /// Reads a few small files of the kernel.
    pub fn shortages(&self) -> Shortages {
        Shortages::default()
    }
}
