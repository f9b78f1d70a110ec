//! Connections of this node: who gets one, what it has of its session, and how it ends.
//!
//! [`connect`] lets a client in and replaces its older connection, [`accept`] takes what it publishes. A session that ends with
//! its connection is here as a whole; of one that outlives it there is a [`window`], which attaches to the [`Sessions`] of
//! the node that owns the client's shard, this one or another.

mod accept;
mod admission;
mod connect;
mod direct;
mod evict;
mod hand_over;
mod subscribe;
mod topology;
mod window;

use std::{
    fmt,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use umbel_actors::TakeOvers;

pub(crate) use self::window::{Link, Verdicts};
use super::{
    common::Common, config::Config, mailbox::Mailboxes, metrics::Meters, routing::Routing,
    sessions::Sessions,
};

/// See the module.
pub(crate) struct Connections {
    pub(crate) common: Arc<Common>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) sessions: Arc<Sessions>,
    /// What connections of this node have of their sessions.
    pub(super) connected: Arc<Mailboxes>,
    windows: window::Windows,
    take_overs: TakeOvers,
    /// Where clients that are sent away may go.
    pub(super) other_servers: Mutex<Vec<String>>,
    meters: Meters,
    /// For callers that only have a reference.
    this: Weak<Self>,
}

impl Connections {
    /// No connections yet, and the sessions below them.
    pub(super) fn new(common: Arc<Common>) -> Arc<Self> {
        let connected = Arc::<Mailboxes>::default();
        let sessions = Sessions::new(Arc::clone(&common), Arc::clone(&connected));
        Arc::new_cyclic(|this| Self {
            common,
            routing: Arc::clone(&sessions.routing),
            sessions,
            connected,
            windows: window::Windows::default(),
            take_overs: TakeOvers::default(),
            other_servers: Mutex::default(),
            meters: Meters::new(),
            this: Weak::clone(this),
        })
    }

    /// What is allowed.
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
