//! Session proxy. The proxy (`window`) on the gateway represents a durable session (`home`) on the
//! shard owner.
//!
//! A proxy buffers the messages that the owner pushed until the client acknowledges them, and
//! forwards all durable changes to the owner. The connection stays open while the owner is
//! unreachable or changes: publishes are routed, acknowledgments are reported to the next owner,
//! and requests wait briefly. Only a proxy that has returned a denied message closes instead.

mod attach;
mod policy;
mod push;
mod reconcile;
mod request;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use umbel_core::ids::{NodeId, Term};

pub(crate) use self::{attach::AttachError, request::FilterResults};
use crate::broker::{
    downgraded::PushTimes,
    mailbox::{LinkProgress, Mailbox},
    peers::home::Acked,
};

/// Maximum number of concurrent reattachments, so that a new owner is not flooded.
const ATTACHING_MAX: usize = 64;

/// The attachment of a proxy to its durable session.
#[derive(Debug)]
pub(crate) struct ProxyLink {
    /// The owner of the durable session in `term`.
    owner_node: NodeId,
    term: Term,
    /// The durable session, if it is on this node.
    local_session: Option<Arc<Mailbox>>,
    /// Identifies the attach attempt. Pushes for other generations are ignored.
    pub(crate) generation: u64,
    state: LinkState,
    /// The proxy was never attached, and the session is new.
    is_fresh: bool,
    /// The session has a shared subscription, so a remote owner needs the client's policy.
    is_group_member: bool,
    /// The proxy returned a denied message, whose row may still exist. The proxy must not reattach,
    /// because the owner would delete that row as acknowledged.
    has_returned_messages: bool,
    /// Messages received in this generation.
    received_count: u64,
    /// Acknowledgments forwarded in this generation.
    acked_count: u64,
    /// Highest sequence number that an earlier connection may have been sent, according to the
    /// owner.
    pub(crate) sent_before: Option<u64>,
    /// Sequence numbers acknowledged while the proxy was not attached.
    late_acks: Vec<u64>,
    pub(crate) push_times: PushTimes,
    window: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkState {
    /// The owner pushes messages and accepts requests.
    Open,
    Attaching,
    /// The proxy must reattach.
    Lost,
}

/// State shared by all proxies of a node.
#[derive(Debug)]
pub(crate) struct ProxyShared {
    generation: AtomicU64,
    attach_permits: Arc<Semaphore>,
    /// Acknowledgments to forward to other nodes.
    pending_acks: Mutex<BTreeMap<NodeId, Vec<Acked>>>,
    is_flush_scheduled: AtomicBool,
    /// Owners with a running reconciliation, and whether another one is due after it.
    reconciling: Mutex<BTreeMap<NodeId, bool>>,
}

impl Default for ProxyShared {
    fn default() -> Self {
        Self {
            generation: AtomicU64::new(0),
            attach_permits: Arc::new(Semaphore::new(ATTACHING_MAX)),
            pending_acks: Mutex::default(),
            reconciling: Mutex::default(),
            is_flush_scheduled: AtomicBool::new(false),
        }
    }
}

impl ProxyShared {
    fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl ProxyLink {
    /// Returns the durable session if it is local and attached.
    pub(crate) fn local_session(&self) -> Option<&Arc<Mailbox>> {
        self.local_session
            .as_ref()
            .filter(|_| self.state == LinkState::Open)
    }

    /// Returns the progress if the durable session is remote and attached.
    pub(crate) fn remote_progress(&self) -> Option<LinkProgress> {
        (self.state == LinkState::Open && self.local_session.is_none()).then_some(LinkProgress {
            peer: self.owner_node,
            generation: self.generation,
            messages: self.received_count,
            acks: self.acked_count,
        })
    }

    /// Creates an unattached link.
    pub(super) fn new(owner_node: NodeId, is_fresh: bool, window: u16) -> Self {
        Self {
            owner_node,
            term: Term::default(),
            local_session: None,
            generation: 0,
            state: LinkState::Lost,
            is_fresh,
            is_group_member: false,
            has_returned_messages: false,
            received_count: 0,
            acked_count: 0,
            sent_before: None,
            late_acks: Vec::new(),
            push_times: PushTimes::NONE,
            window,
        }
    }
}
