//! Per-gateway client counts and connection digests of a shard. A gateway with the same digest need
//! not list its clients. A list of the same length is complete, which avoids a table scan with a
//! cost of gateways × devices.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::incarnations::NO_INCARNATION;
use crate::gateway::digest::Digest;

/// The clients of one gateway incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GatewayClients {
    pub(crate) client_count: usize,
    /// Shard-wide sequence number of the last arrival. Without it, a new client could mask a
    /// missing one.
    last_arrival: u64,
    digest: Digest,
}

/// A client's contribution: its gateway's incarnation number and its connection digest.
pub(crate) type ClientEntry = (u32, Digest);

/// Client counts by incarnation number.
#[derive(Debug, Default)]
pub(crate) struct GatewayCounts(Mutex<CountsState>);

#[derive(Debug, Default)]
struct CountsState {
    by_incarnation: BTreeMap<u32, GatewayClients>,
    arrival_count: u64,
}

impl GatewayCounts {
    pub(crate) fn get(&self, incarnation: u32) -> GatewayClients {
        let state = self.0.lock();
        state
            .by_incarnation
            .get(&incarnation)
            .copied()
            .unwrap_or_default()
    }

    /// The digest of an incarnation's clients, excluding `excluded`, which is evaluated under the
    /// lock.
    pub(crate) fn digest(
        &self,
        incarnation: u32,
        excluded: impl Iterator<Item = ClientEntry>,
    ) -> Digest {
        let state = self.0.lock();
        let clients = state
            .by_incarnation
            .get(&incarnation)
            .copied()
            .unwrap_or_default();
        let excluded = excluded.filter(|(other, _)| *other == incarnation);
        clients.digest - excluded.map(|(_, digest)| digest).sum()
    }

    /// Runs `change` and moves the client to its new `read_entry`. Holds the lock throughout,
    /// because recovery may clear the same slot.
    pub(crate) fn update<T>(
        &self,
        read_entry: impl Fn() -> ClientEntry,
        change: impl FnOnce() -> T,
    ) -> T {
        let mut state = self.0.lock();
        let (old_incarnation, old_digest) = read_entry();
        let result = change();
        let (new_incarnation, new_digest) = read_entry();

        if new_incarnation != NO_INCARNATION {
            state.arrival_count += 1;
            let arrival = state.arrival_count;
            let clients = state.by_incarnation.entry(new_incarnation).or_default();
            clients.client_count += 1;
            clients.digest = clients.digest + new_digest;
            if old_incarnation != new_incarnation {
                clients.last_arrival = arrival;
            }
        }

        if let Some(clients) = state.by_incarnation.get_mut(&old_incarnation) {
            clients.client_count -= 1;
            clients.digest = clients.digest - old_digest;
            if clients.client_count == 0 {
                state.by_incarnation.remove(&old_incarnation);
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn replacing_one_client_with_another_is_detected() {
        let count = GatewayCounts::default();
        let [first, second, third] = [const { Cell::new(NO_INCARNATION) }; 3];
        let moves = |client: &Cell<u32>, to| {
            count.update(|| (client.get(), Digest::default()), || client.set(to));
        };
        moves(&first, 1);
        moves(&second, 1);
        let before = count.get(1);
        moves(&first, 1);
        assert_eq!(count.get(1), before);
        moves(&first, 2);
        moves(&third, 1);
        assert_eq!(
            (count.get(1).client_count, count.get(2).client_count),
            (2, 1)
        );
        assert_ne!(count.get(1), before);
        moves(&first, NO_INCARNATION);
        assert_eq!(count.get(2), GatewayClients::default());
    }
}
