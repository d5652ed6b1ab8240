//! The messages that wait for a log service. An empty queue takes no memory.

use std::collections::VecDeque;

use shoal_engine_sys::memory;

/// Memory that a message takes beside its bytes: its place in the queue, and the allocator's header.
const OVERHEAD_BYTES: usize = 48;
/// Memory from which a queue returns its pages to the kernel when it has become empty.
const LARGE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Encoded messages, each with the bytes that it counts for.
    messages: VecDeque<(Box<[u8]>, usize)>,
    counted_bytes: usize,
    /// Memory of all messages since the queue was empty.
    allocated_bytes: usize,
}

/// Returns the memory that a message takes in the queue.
pub(super) fn memory_of(message: &[u8]) -> usize {
    message.len() + OVERHEAD_BYTES
}

impl Queue {
    pub(super) fn push(&mut self, message: &[u8], counted_bytes: usize) {
        self.counted_bytes += counted_bytes;
        self.allocated_bytes = self.allocated_bytes.saturating_add(memory_of(message));
        self.messages.push_back((message.into(), counted_bytes));
    }

    pub(super) fn first(&self) -> Option<&[u8]> {
        self.messages.front().map(|(message, _)| &message[..])
    }

    pub(super) fn remove_first(&mut self) {
        self.counted_bytes -= self.messages.pop_front().map_or(0, |(_, bytes)| bytes);
        if self.messages.is_empty() {
            let was_large = self.allocated_bytes >= LARGE_BYTES;
            *self = Self::default();
            if was_large {
                memory::release_heap();
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn counted_bytes(&self) -> usize {
        self.counted_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_has_become_empty_keeps_no_memory() {
        let mut queue = Queue::default();
        for _ in 0..10_000 {
            queue.push(b"line", 4);
        }
        assert_eq!(queue.counted_bytes(), 40_000);

        while !queue.is_empty() {
            queue.remove_first();
        }
        assert_eq!(queue.counted_bytes(), 0);
        assert_eq!(queue.messages.capacity(), 0);
    }
}
