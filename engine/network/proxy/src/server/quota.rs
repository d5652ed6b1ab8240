//! Limits a resource in total and for each client, so that one client cannot take it all.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct Quota {
    limit: usize,
    limit_of_client: usize,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    total: usize,
    clients: HashMap<IpAddr, usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Total,
    Client,
}

/// One unit of a quota, which is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    quota: Arc<Quota>,
    client: Option<IpAddr>,
}

impl Quota {
    pub(crate) fn new(limit: usize, limit_of_client: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            limit_of_client: limit_of_client.min(limit.div_ceil(4)),
            used: Mutex::default(),
        })
    }

    /// `client` is `None` for a client to which only the total limit applies.
    pub(crate) fn take(self: &Arc<Self>, client: Option<IpAddr>) -> Result<Permit, Exceeded> {
        let client = client.map(network);
        let mut used = self.used.lock();
        if used.total >= self.limit {
            return Err(Exceeded::Total);
        }

        if let Some(client) = client {
            let count = used.clients.entry(client).or_default();
            if *count >= self.limit_of_client {
                return Err(Exceeded::Client);
            }
            *count += 1;
        }

        used.total += 1;
        Ok(Permit {
            quota: Arc::clone(self),
            client,
        })
    }

    pub(super) fn is_unused(&self) -> bool {
        self.used.lock().total == 0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut used = self.quota.used.lock();
        used.total -= 1;
        if let Some(client) = self.client
            && let Entry::Occupied(mut count) = used.clients.entry(client)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// A client with IPv6 can use any address of its /64.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_network_cannot_take_the_share_of_others() {
        let quota = Quota::new(8, 100);
        let take = |address: &str| quota.take(address.parse().ok());
        let mut held = vec![take("2001:db8::1").unwrap(), take("2001:db8::2:1").unwrap()];
        assert_eq!(take("2001:db8::3").unwrap_err(), Exceeded::Client);

        held.push(take("2001:db8:0:1::1").unwrap());
        held.extend((0..5).map(|_| quota.take(None).unwrap()));
        assert_eq!(take("192.0.2.1").unwrap_err(), Exceeded::Total);

        held.clear();
        assert!(quota.is_unused() && quota.used.lock().clients.is_empty());
    }
}
