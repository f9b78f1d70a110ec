//! Limits on unauthenticated connections, in total and per address, so that one host cannot block
//! cluster traffic.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use parking_lot::Mutex;

/// Total limit. When a whole cluster starts, each peer opens three connections.
const HANDSHAKES_MAX: usize = 256;
/// Limit per IPv4 address or IPv6 /64, since one host can use a whole /64. Loopback is exempt,
/// because local nodes share it and remote hosts cannot use it.
const HANDSHAKES_PER_HOST_MAX: usize = 32;

#[derive(Default)]
pub(in crate::link) struct HandshakeLimits(Mutex<PendingHandshakes>);

#[derive(Default)]
struct PendingHandshakes {
    total: usize,
    by_host: BTreeMap<IpAddr, usize>,
}

/// A handshake slot, released on drop.
pub(in crate::link) struct HandshakePermit {
    limits: Arc<HandshakeLimits>,
    address: IpAddr,
}

impl HandshakeLimits {
    /// Acquires a slot for `address`, if one is free.
    pub(in crate::link) fn try_acquire(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> Option<HandshakePermit> {
        let address = host(address);
        let mut pending = self.0.lock();
        let host_count = pending.by_host.get(&address).copied().unwrap_or_default();
        let is_host_full = host_count >= HANDSHAKES_PER_HOST_MAX && !address.is_loopback();
        if is_host_full || pending.total >= HANDSHAKES_MAX {
            return None;
        }

        pending.total += 1;
        pending.by_host.insert(address, host_count + 1);
        Some(HandshakePermit {
            limits: Arc::clone(self),
            address,
        })
    }
}

/// The key for per-host limits: the IPv4 address or the IPv6 /64.
fn host(address: IpAddr) -> IpAddr {
    let address = address.to_canonical();
    if let IpAddr::V6(ipv6) = address
        && !ipv6.is_loopback()
    {
        let [a, b, c, d, ..] = ipv6.segments();
        return IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0));
    }
    address
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut pending = self.limits.0.lock();
        pending.total = pending.total.saturating_sub(1);
        let host_count = pending
            .by_host
            .get(&self.address)
            .map_or(0, |count| count.saturating_sub(1));
        if host_count == 0 {
            pending.by_host.remove(&self.address);
        } else {
            pending.by_host.insert(self.address, host_count);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn handshakes_are_limited_per_address_and_released_on_drop() {
        let limits = Arc::new(HandshakeLimits::default());
        let flooder = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
        let peer = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
        let permits: Vec<HandshakePermit> = (0..100)
            .filter_map(|_| limits.try_acquire(flooder))
            .collect();
        assert_eq!(permits.len(), HANDSHAKES_PER_HOST_MAX);
        assert!(limits.try_acquire(peer).is_some());
        drop(permits);
        assert!(limits.try_acquire(flooder).is_some());
        assert!(
            limits.0.lock().by_host.is_empty(),
            "released slots leave no entry"
        );
    }

    #[test]
    fn an_ipv6_prefix_counts_as_one_host() {
        let limits = Arc::new(HandshakeLimits::default());
        let flooder = |n| IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 1, 2, 0, 0, 0, n));
        let permits: Vec<HandshakePermit> = (0..100)
            .filter_map(|n| limits.try_acquire(flooder(n)))
            .collect();
        assert_eq!(permits.len(), HANDSHAKES_PER_HOST_MAX);
        let peer = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 1, 3, 0, 0, 0, 1));
        let mapped = IpAddr::V6(Ipv4Addr::new(192, 0, 2, 1).to_ipv6_mapped());
        assert!(limits.try_acquire(peer).is_some() && limits.try_acquire(mapped).is_some());
        drop(permits);
        assert!(
            limits.0.lock().by_host.is_empty(),
            "released slots leave no entry"
        );
    }

    #[test]
    fn total_handshakes_are_limited() {
        let limits = Arc::new(HandshakeLimits::default());
        let localhost = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let permits: Vec<HandshakePermit> = (0..1000)
            .filter_map(|_| limits.try_acquire(localhost))
            .collect();
        assert_eq!(permits.len(), HANDSHAKES_MAX);
    }
}
