//! Finds the connections of a credential or a device without a scan.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{BuildHasher as _, RandomState},
    ops::{Bound, RangeInclusive},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::task::yield_now;
use umbel_actors::ports::EvictReason;
use umbel_core::{
    ids::{ClientId, DeviceId, SessionEpoch},
    policy::Compiled,
};

use crate::{
    authenticate::Identity,
    broker::{Broker, Eviction, Mailbox},
};

/// Connections that a visit handles before it yields.
const PAGE_SIZE: usize = 128;

/// Client IDs by the hash of a principal or a device ID, and a serial number. Hashes collide, so readers check each result.
#[derive(Default)]
pub(super) struct ConnectionIndex {
    clients: Mutex<BTreeMap<(u32, u32), ClientId>>,
    hasher: RandomState,
    next_serial: AtomicU32,
}

/// Keeps a connection in the index until it is dropped.
pub(crate) struct IndexEntry {
    index: Arc<ConnectionIndex>,
    serial: u32,
    /// Of the principal and the device. A device's own connection is found by its client ID, and repeats the first hash.
    hashes: [u32; 2],
}

impl ConnectionIndex {
    pub(super) fn insert(self: &Arc<Self>, identity: &Identity) -> IndexEntry {
        let principal = identity.principal.as_str();
        let device = identity.device.as_ref().map(DeviceId::as_str);
        let device = device.filter(|device| *device != identity.client.as_str());
        let hashes = [principal, device.unwrap_or(principal)].map(|key| self.hash(key));

        let mut clients = self.clients.lock();
        let serial = loop {
            // The counter wraps around.
            let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
            if !hashes
                .iter()
                .any(|hash| clients.contains_key(&(*hash, serial)))
            {
                break serial;
            }
        };
        clients.extend(hashes.map(|hash| ((hash, serial), identity.client.clone())));
        IndexEntry {
            index: Arc::clone(self),
            serial,
            hashes,
        }
    }

    pub(super) fn candidates(&self, key: &str) -> Vec<ClientId> {
        let hash = self.hash(key);
        let clients = self.clients.lock();
        clients
            .range((hash, 0)..=(hash, u32::MAX))
            .map(|(_, client)| client.clone())
            .collect()
    }

    fn hash(&self, key: &str) -> u32 {
        u32::try_from(self.hasher.hash_one(key) >> 32).unwrap_or_default()
    }
}

impl Drop for IndexEntry {
    fn drop(&mut self) {
        let mut clients = self.index.clients.lock();
        for hash in self.hashes {
            clients.remove(&(hash, self.serial));
        }
    }
}

impl fmt::Debug for IndexEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IndexEntry")
    }
}

/// A connection of this node. The fields are those of its [`Identity`].
#[derive(Debug)]
pub struct OpenConnection {
    mailbox: Arc<Mailbox>,
    pub(crate) epoch: SessionEpoch,
    pub principal: Arc<str>,
    pub device: Option<DeviceId>,
    pub is_attached: bool,
    pub policy: Arc<Compiled>,
}

impl OpenConnection {
    pub(crate) fn of(mailbox: &Arc<Mailbox>) -> Option<Self> {
        let state = mailbox.lock();
        let connection = state.connection.as_ref()?;
        Some(Self {
            mailbox: Arc::clone(mailbox),
            epoch: mailbox.epoch(),
            principal: Arc::clone(&connection.principal),
            device: connection.device.clone(),
            is_attached: connection.is_attached,
            policy: state.policy.clone()?,
        })
    }

    pub fn client(&self) -> &ClientId {
        self.mailbox.client()
    }

    pub fn reauthorize(&self) {
        self.mailbox.request_reauthorization();
    }

    /// Closes the connection as not authorized. A later connection of the client is not affected.
    pub fn disconnect(&self) {
        let eviction = Eviction::Requested {
            reason: EvictReason::NotAuthorized,
            prevent_will: false,
            end_session: false,
        };
        self.mailbox.evict(self.epoch, eviction);
    }
}

impl Broker {
    pub fn connections_of_principal(&self, principal: &str) -> Vec<OpenConnection> {
        let mut connections = self.open_connections(self.connections.index.candidates(principal));
        connections.retain(|connection| *connection.principal == *principal);
        connections
    }

    /// Includes the connections under other client IDs.
    pub fn connections_of_device(&self, device: &DeviceId) -> Vec<OpenConnection> {
        let mut clients = self.connections.index.candidates(device.as_str());
        clients.push(device.clone().into());
        let mut connections = self.open_connections(clients);
        connections.retain(|connection| connection.device.as_ref() == Some(device));
        connections
    }

    pub async fn reauthorize_principal(&self, principal: &str) {
        self.visit_principal(principal, OpenConnection::reauthorize)
            .await;
    }

    /// Returns the number of closed connections.
    pub async fn disconnect_principal(&self, principal: &str) -> usize {
        self.visit_principal(principal, OpenConnection::disconnect)
            .await
    }

    /// A whole fleet can share one principal.
    async fn visit_principal(&self, principal: &str, visit: fn(&OpenConnection)) -> usize {
        let hash = self.connections.index.hash(principal);
        let mut count = 0;
        let visit_if_matching = |connection: OpenConnection| {
            if *connection.principal == *principal {
                visit(&connection);
                count += 1;
            }
        };
        self.visit_pages(hash..=hash, visit_if_matching).await;
        count
    }

    /// Visits each connection at least once, and yields in between.
    pub async fn visit_connections(&self, visit: impl FnMut(OpenConnection)) {
        self.visit_pages(0..=u32::MAX, visit).await;
    }

    async fn visit_pages(
        &self,
        hashes: RangeInclusive<u32>,
        mut visit: impl FnMut(OpenConnection),
    ) {
        let mut from = Bound::Included((*hashes.start(), 0));
        let to = Bound::Included((*hashes.end(), u32::MAX));
        loop {
            let mut page = Vec::new();
            for (key, client) in self
                .connections
                .index
                .clients
                .lock()
                .range((from, to))
                .take(PAGE_SIZE)
            {
                from = Bound::Excluded(*key);
                page.push(client.clone());
            }

            let is_last_page = page.len() < PAGE_SIZE;
            self.open_connections(page).into_iter().for_each(&mut visit);
            if is_last_page {
                return;
            }
            yield_now().await;
        }
    }

    /// Scans all connections. `visit` must not call the broker.
    pub fn for_each_connection(&self, mut visit: impl FnMut(OpenConnection)) {
        self.connections.connected.for_each(|mailbox| {
            if let Some(connection) = OpenConnection::of(mailbox) {
                visit(connection);
            }
        });
    }

    fn open_connections(&self, mut clients: Vec<ClientId>) -> Vec<OpenConnection> {
        clients.sort_unstable();
        clients.dedup();
        clients
            .iter()
            .filter_map(|client| OpenConnection::of(&self.connections.connected.get(client)?))
            .collect()
    }

    #[cfg(test)]
    pub(crate) fn index_len(&self) -> usize {
        self.connections.index.clients.lock().len()
    }
}
