//! Backups of shared subscription messages sent to clean sessions on other nodes.
//!
//! A clean session stores nothing, so the sender keeps a copy until the member acknowledges the
//! message. If the member's node fails, another member gets it. The first release does not report
//! acknowledgments, so no backups are kept for it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::{cluster::Release, ids::NodeId, message::Qos, supervision::critical};
use umbel_storage::{Boot, Reachability};

use crate::broker::{
    delivery::{BackupLocation, Delivery, Share, cost},
    metrics::{self, DuplicateCause},
    peers::{
        PeerRequest, PeerResponse,
        routes::{self as words, MessageId},
    },
    routing::{
        Routing,
        routes::{Envelope, FORWARD_TIMEOUT},
    },
};

/// Maximum total size of backups. Beyond it, remote members count as full, because their clients
/// are that far behind.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of message IDs per request.
const RELEASE_BATCH_SIZE: usize = 5_000;

const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackupState {
    /// The caller of the offer still holds the message, so the backup is not redelivered.
    Offering,
    /// The member's node failed during the offer.
    NodeLost,
    Accepted,
}

#[derive(Debug)]
struct Backup {
    state: BackupState,
    /// The incarnation of the member's node.
    boot: Boot,
    delivery: Delivery,
}

#[derive(Debug, Default)]
struct BackupMap {
    nodes: BTreeMap<NodeId, BTreeMap<MessageId, Backup>>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct SharedBackups {
    copies: Mutex<BackupMap>,
    /// IDs of messages that local members acknowledged, by the node with the backup. An entry
    /// exists while a task reports to that node.
    returns: Mutex<BTreeMap<NodeId, Vec<MessageId>>>,
    is_stopping: AtomicBool,
}

impl SharedBackups {
    /// Stores a backup. Returns false if the limit is reached. Otherwise [`Self::end_offer`] must follow.
    pub(super) fn keep(&self, node: NodeId, id: MessageId, boot: Boot, delivery: Delivery) -> bool {
        let copy = Backup {
            state: BackupState::Offering,
            boot,
            delivery,
        };
        let bytes = cost(&copy.delivery.message);
        let mut copies = self.copies.lock();
        if copies.bytes + bytes > BYTES_MAX {
            return false;
        }
        if copies
            .nodes
            .entry(node)
            .or_default()
            .insert(id, copy)
            .is_none()
        {
            copies.bytes += bytes;
        }
        true
    }

    /// Keeps the backup only if a member took the message and its node has not failed. Returns the
    /// last state, or `None` if the member's node has released the backup.
    pub(super) fn end_offer(
        &self,
        node: NodeId,
        id: MessageId,
        is_taken: bool,
    ) -> Option<BackupState> {
        let mut copies = self.copies.lock();
        let backup = copies.nodes.get_mut(&node)?.get_mut(&id)?;
        if is_taken && backup.state == BackupState::Offering {
            backup.state = BackupState::Accepted;
        }
        let state = backup.state;
        drop(copies);

        if state != BackupState::Accepted {
            self.forget(node, &[id]);
        }
        Some(state)
    }

    /// Drops backups.
    pub(crate) fn forget(&self, node: NodeId, ids: &[MessageId]) {
        let mut copies = self.copies.lock();
        let BackupMap { nodes, bytes } = &mut *copies;
        let Some(of_node) = nodes.get_mut(&node) else {
            return;
        };
        for id in ids {
            if let Some(copy) = of_node.remove(id) {
                *bytes -= cost(&copy.delivery.message);
            }
        }
        if of_node.is_empty() {
            nodes.remove(&node);
        }
    }

    /// Takes the backups for members on failed nodes. Only marks those whose offer is running.
    fn lost(&self, is_lost: impl Fn(NodeId, Boot) -> bool) -> Vec<Delivery> {
        let mut copies = self.copies.lock();
        let BackupMap { nodes, bytes } = &mut *copies;
        let mut lost = Vec::new();
        for (node, of_node) in nodes.iter_mut() {
            let gone = of_node.extract_if(.., |_, copy| {
                is_lost(*node, copy.boot)
                    && std::mem::replace(&mut copy.state, BackupState::NodeLost)
                        == BackupState::Accepted
            });
            lost.extend(gone.map(|(_, copy)| copy.delivery));
        }
        nodes.retain(|_, of_node| !of_node.is_empty());
        *bytes -= lost.iter().map(|one| cost(&one.message)).sum::<usize>();
        lost
    }

    /// Ends the waits for new members and for the confirmation of offers.
    pub(crate) fn begin_shutdown(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns whether all acknowledgments have been reported.
    pub(crate) fn is_settled(&self) -> bool {
        self.returns.lock().is_empty()
    }
}

impl Routing {
    /// Returns the incarnation of a member's node, unless it is gone or reports no acknowledgments.
    pub(super) fn boot_for_backup(&self, node: NodeId) -> Option<Boot> {
        if self.common.nodes.oldest_release() < Release::V0_2 {
            return None;
        }
        self.routes.table().boot_of(node)
    }

    /// Takes the messages of members on failed nodes, for redelivery.
    pub(crate) fn reclaim(&self, is_lost: impl Fn(NodeId, Boot) -> bool) -> Vec<Delivery> {
        let lost = self.lent.lost(is_lost);
        metrics::possible_duplicates(DuplicateCause::MemberLost, lost.len());
        if !lost.is_empty() {
            tracing::info!(
                messages = lost.len(),
                "nodes with shared subscription members failed: redelivering their messages to other members"
            );
        }
        lost
    }

    /// Notifies other nodes that they can drop these backups.
    pub(crate) fn release_backups(&self, returned: Vec<BackupLocation>) {
        if returned.is_empty() || self.common.nodes.oldest_release() < Release::V0_2 {
            return;
        }
        let mut first = Vec::new();
        {
            let mut returns = self.lent.returns.lock();
            for (node, id) in returned {
                let waiting = returns.entry(node).or_insert_with(|| {
                    first.push(node);
                    Vec::new()
                });
                waiting.push(id);
            }
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return; // the process ends
        };
        for node in first {
            runtime.spawn(critical(
                "shared_acks",
                report_acks(Weak::clone(&self.this), node),
            ));
        }
    }

    pub(super) fn is_alive(&self, node: NodeId, boot: Boot) -> bool {
        let peers = self.common.nodes.peers();
        peers.iter().any(|peer| {
            peer.node == node
                && peer.reach != Reachability::Gone
                && peer.boot.is_none_or(|now| now <= boot)
        })
    }
}

#[cfg(test)]
impl Routing {
    /// Counts the backups for remote members.
    pub(crate) fn backup_count(&self) -> usize {
        let copies = self.lent.copies.lock();
        copies.nodes.values().map(BTreeMap::len).sum()
    }
}

/// Reports acknowledgments to a node in batches, until none are left.
async fn report_acks(routing: Weak<Routing>, node: NodeId) {
    loop {
        tokio::task::yield_now().await;
        let names = {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            let mut returns = routing.lent.returns.lock();
            let Some(waiting) = returns.get_mut(&node) else {
                return;
            };
            let rest = waiting.split_off(waiting.len().min(RELEASE_BATCH_SIZE));
            let names = std::mem::replace(waiting, rest);
            if names.is_empty() {
                returns.remove(&node);
                return;
            }
            names
        };
        loop {
            let asked = {
                let Some(routing) = routing.upgrade() else {
                    return;
                };
                let boot = names.last().map_or(Boot(0), |name| name.boot);
                if !routing.is_alive(node, boot) {
                    break;
                }
                let ask = PeerRequest::Routes(words::RouteRequest::Returned(names.clone()));
                routing.common.peers.request(node, ask, FORWARD_TIMEOUT)
            };
            if matches!(
                asked.await,
                Ok(PeerResponse::Routes(words::RouteResponse::Heard))
            ) {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

impl Delivery {
    /// Builds a backup that is not tied to a particular member.
    pub(super) fn copy_of(letter: &Envelope, share: Share) -> Self {
        Self {
            sequence: 0,
            message: Arc::clone(&letter.message),
            qos: letter.message.qos.max(Qos::AtLeastOnce),
            retain: letter.message.retain,
            subscription_ids: Vec::new(),
            released: false,
            share: Some(Box::new(share)),
        }
    }
}
