//! The quota of the registry: the maximum size of all content, including what is still arriving.
//!
//! Stored content counts with its size on disk, so a restart changes nothing: unfinished transfers end
//! with the process, and their files are deleted.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use shoal_image::content::ContentStore;

use crate::reply::Refusal;

#[derive(Debug)]
pub(crate) struct Quota {
    /// Maximum size in bytes; `None` for no limit.
    limit: Option<u64>,
    content: Arc<ContentStore>,
    /// Bytes of content that is still arriving.
    reserved: Mutex<u64>,
}

impl Quota {
    pub(crate) fn new(limit: Option<u64>, content: Arc<ContentStore>) -> Self {
        Self {
            limit,
            content,
            reserved: Mutex::default(),
        }
    }

    /// Returns a reservation of no bytes.
    pub(crate) fn begin(self: &Arc<Self>) -> Reservation {
        Reservation {
            quota: Arc::clone(self),
            bytes: 0,
        }
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        self.reserved.lock()
    }
}

fn refusal() -> Refusal {
    Refusal::no_space("the quota of the registry is used up")
}

/// Part of the quota for content that is arriving. Dropping the value releases it.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    bytes: u64,
}

impl Reservation {
    /// Reserves more bytes, so that content of `size` bytes fits.
    ///
    /// # Errors
    /// Refuses the request if the quota has too few free bytes. The reservation then stays as it was.
    pub(crate) fn cover(&mut self, size: u64) -> Result<(), Refusal> {
        let wanted = size.saturating_sub(self.bytes);
        if wanted == 0 {
            return Ok(());
        }
        let mut reserved = self.quota.lock();
        let used = self.quota.content.bytes().saturating_add(*reserved);
        let limit = self.quota.limit.unwrap_or(u64::MAX);
        if limit.saturating_sub(used) < wanted {
            return Err(refusal());
        }
        *reserved += wanted;
        self.bytes += wanted;
        Ok(())
    }

    /// Releases the bytes that content of `size` bytes does not need.
    pub(crate) fn trim(&mut self, size: u64) {
        let free = self.bytes.saturating_sub(size);
        *self.quota.lock() -= free;
        self.bytes -= free;
    }

    /// Runs `store`, which adds the content to the store, and releases the reservation. For others, the
    /// content counts once at every moment.
    pub(crate) fn exchange<T>(mut self, store: impl FnOnce() -> T) -> T {
        let quota = Arc::clone(&self.quota);
        let mut reserved = quota.lock();
        let stored = store();
        *reserved -= std::mem::take(&mut self.bytes);
        // Dropping the reservation locks it again.
        drop(reserved);
        stored
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.trim(0);
    }
}

#[cfg(test)]
mod tests {
    use shoal_image::layer::stream::Limits;

    use super::*;

    #[test]
    fn content_counts_once_from_its_first_byte_on() {
        let folder = tempfile::tempdir().expect("folder");
        let content = ContentStore::open_alone(folder.path(), Limits::default()).expect("store");
        let quota = Arc::new(Quota::new(Some(10), Arc::clone(&content)));
        let mut first = quota.begin();
        first.cover(6).expect("the first bytes fit");
        first.cover(4).expect("fewer bytes need no more space");
        let mut second = quota.begin();
        assert_eq!(second.cover(5), Err(refusal()));
        second.cover(4).expect("the rest is free");

        first.trim(5);
        second.cover(5).expect("one byte was released");
        let pin = first.exchange(|| content.put(b"12345")).expect("content");
        assert_eq!(second.cover(6), Err(refusal()));
        drop(second);
        let mut third = quota.begin();
        assert_eq!(third.cover(6), Err(refusal()));
        drop(pin);
        third.cover(10).expect("everything was released");

        let open = Arc::new(Quota::new(None, content));
        open.begin().cover(u64::MAX).expect("there is no limit");
    }
}
