//! Bounds the rate of the requests that no known session makes.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use tokio::time::Instant;

/// A browser asks for all files of the pages at once.
const OF_VISITOR: Rate = Rate {
    period: Duration::from_secs(1),
    burst: 100,
};
const OF_ALL: Rate = Rate {
    period: Duration::from_millis(20),
    burst: 500,
};

#[derive(Clone, Copy)]
struct Rate {
    period: Duration,
    burst: u32,
}

impl Rate {
    /// Returns the time until which a further request uses the budget; `None` if that is used up.
    fn charged(self, until: Option<Instant>, now: Instant) -> Option<Instant> {
        let until = until.map_or(now, |until| until.max(now)) + self.period;
        (until <= now + self.burst * self.period).then_some(until)
    }
}

#[derive(Default)]
pub(crate) struct Budget {
    all: Option<Instant>,
    /// The rate of all bounds the number of entries.
    visitors: HashMap<IpAddr, Instant>,
}

impl Budget {
    /// Returns whether the visitor may make a request.
    pub(crate) fn spend(&mut self, visitor: IpAddr) -> bool {
        let now = Instant::now();
        let visitor = network_of(visitor);
        let own = OF_VISITOR.charged(self.visitors.get(&visitor).copied(), now);
        let Some((own, all)) = own.zip(OF_ALL.charged(self.all, now)) else {
            return false;
        };

        self.visitors.retain(|_, until| *until > now);
        self.visitors.insert(visitor, own);
        self.all = Some(all);
        true
    }

    /// Takes back the cost of a request whose session has turned out to be valid.
    pub(crate) fn refund(&mut self, visitor: IpAddr) {
        self.all = self.all.map(|until| until - OF_ALL.period);
        if let Some(until) = self.visitors.get_mut(&network_of(visitor)) {
            *until -= OF_VISITOR.period;
        }
    }
}

/// One site can use all addresses of its IPv6 prefix.
fn network_of(visitor: IpAddr) -> IpAddr {
    match visitor.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_visitor_cannot_use_up_the_budget_of_all() {
        let mut budget = Budget::default();
        let mut passed =
            |address: fn(u16) -> IpAddr| (0..2000).filter(|n| budget.spend(address(*n))).count();

        assert_eq!(passed(|n| [0x2001, 0xdb8, 0, n, 0, 0, 0, n].into()), 100);
        assert_eq!(passed(|n| [0x2001, 1, n, 0, 0, 0, 0, 1].into()), 400);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(passed(|n| [0x2001, 2, n, 0, 0, 0, 0, 1].into()), 50);
    }
}
