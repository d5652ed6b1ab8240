//! The limit for the bytes that this node sends to other nodes, so that containers keep a part of the link.
//!
//! ## Design notes
//! The limit applies to the sum of a node's transfers, because all of them share that node's link.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Divides the limit among all transfers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Time at which the limit allows the next bytes; `None` before the first ones.
    next: Mutex<Option<Instant>>,
}

impl Pace {
    /// Returns how long `length` bytes have to wait. `rate` is the limit in bytes per second.
    fn delay(&self, now: Instant, length: usize, rate: u64) -> Duration {
        let mut next = self.next.lock();
        let begin = next.map_or(now, |next| next.max(now));
        let nanoseconds = length as u128 * 1_000_000_000 / u128::from(rate.max(1));
        *next = Some(begin + Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX)));
        begin - now
    }

    /// Waits until the limit allows `length` bytes.
    pub(crate) async fn wait(&self, length: usize, rate: Option<u64>) {
        if let Some(rate) = rate {
            tokio::time::sleep(self.delay(Instant::now(), length, rate)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_transfers_together_keep_the_limit() {
        let pace = Pace::default();
        let begin = Instant::now();
        let delays = [1000, 500, 500].map(|length| pace.delay(begin, length, 1000));
        assert_eq!(delays, [0, 1000, 1500].map(Duration::from_millis));
        // Time without transfers does not add up.
        let later = begin + Duration::from_secs(100);
        assert_eq!(pace.delay(later, 1000, 1000), Duration::ZERO);
        assert_eq!(pace.delay(later, 1, 1000), Duration::from_secs(1));
    }
}
