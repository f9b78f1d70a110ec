//! The connections of this node: admission, session state and disconnects.
//!
//! [`connect`] accepts a client and replaces its older connection. [`accept`] handles its
//! publishes. A clean session lives entirely here. A durable session has a proxy here ([`window`]),
//! which attaches to the [`Sessions`] of the client's shard owner, local or remote.

mod accept;
mod admission;
mod backpressure;
mod cohorts;
mod connect;
mod direct;
mod evict;
mod hand_over;
mod index;
mod resend;
mod subscribe;
mod topology;
mod window;

use std::{
    fmt,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use umbel_actors::TakeoverLimiter;

pub use self::index::OpenConnection;
pub(crate) use self::{
    backpressure::RetryGuard,
    cohorts::Membership,
    connect::CLIENT_ID_IN_USE,
    index::IndexEntry,
    window::{FilterResults, ProxyLink},
};
use super::{
    common::Common, config::Config, mailbox::Mailboxes, metrics::Meters, routing::Routing,
    sessions::Sessions,
};

pub(crate) struct Connections {
    pub(crate) common: Arc<Common>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) sessions: Arc<Sessions>,
    /// The mailboxes of this node's connections.
    pub(super) connected: Arc<Mailboxes>,
    index: Arc<index::ConnectionIndex>,
    pub(crate) cohorts: Arc<cohorts::Cohorts>,
    proxies: window::ProxyShared,
    pub(crate) backpressure: Arc<backpressure::Backpressure>,
    takeover_limiter: TakeoverLimiter,
    /// Server references for drained clients.
    pub(super) other_servers: Mutex<Vec<String>>,
    /// Held during a step of a rebalance, so that concurrent requests cannot add up their rates.
    rebalance_lock: tokio::sync::Mutex<()>,
    meters: Meters,
    /// Lets methods that take `&self` obtain an `Arc`.
    weak_self: Weak<Self>,
}

impl Connections {
    /// Also creates the session and routing layers.
    pub(super) fn new(common: Arc<Common>) -> Arc<Self> {
        let connected = Arc::new(Mailboxes::new(common.ledger.shards()));
        let sessions = Sessions::new(Arc::clone(&common), Arc::clone(&connected));
        Arc::new_cyclic(|weak_self| Self {
            backpressure: backpressure::Backpressure::new(Arc::clone(&common)),
            common,
            routing: Arc::clone(&sessions.routing),
            sessions,
            connected,
            index: Arc::default(),
            cohorts: Arc::default(),
            proxies: window::ProxyShared::default(),
            takeover_limiter: TakeoverLimiter::default(),
            other_servers: Mutex::default(),
            rebalance_lock: tokio::sync::Mutex::default(),
            meters: Meters::new(),
            weak_self: Weak::clone(weak_self),
        })
    }

    pub(crate) fn config(&self) -> &Config {
        &self.common.config
    }

    pub(crate) const fn meters(&self) -> &Meters {
        &self.meters
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections")
            .field("connected", &self.connected.len())
            .finish_non_exhaustive()
    }
}
