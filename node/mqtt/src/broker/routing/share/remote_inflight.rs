//! Messages in the memory of another node. A session that ends with its connection keeps nothing on a disk, so the node that
//! gave its member a message keeps a copy until the member has acknowledged it: if the other node dies, another member gets
//! it. Nodes of the first release do not say what was acknowledged; nothing is kept for theirs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::{cluster::Release, ids::NodeId, message::Qos};
use umbel_storage::{Boot, Reach};

use crate::broker::{
    delivery::{Delivery, Lender, Share, cost},
    peers::{
        Ask, Reply,
        routes::{self as words, MessageId},
    },
    routing::{
        Routing,
        routes::{Letter, WITHIN},
    },
};

/// Most bytes that are kept for members on other nodes. Beyond, members elsewhere count as full: their clients are that far
/// behind.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// Most names in one question.
const NAMES_MAX: usize = 5_000;

/// Before a node that did not hear is told again.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Copy {
    /// The life of the other node.
    boot: Boot,
    delivery: Delivery,
}

#[derive(Debug, Default)]
struct Copies {
    nodes: BTreeMap<NodeId, BTreeMap<MessageId, Copy>>,
    bytes: usize,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Lent {
    copies: Mutex<Copies>,
    /// Names of messages that members of this node have acknowledged, by the node that keeps a copy. An entry is there as long
    /// as somebody tells that node.
    returns: Mutex<BTreeMap<NodeId, Vec<MessageId>>>,
}

impl Lent {
    /// Keeps a copy; false if there are too many.
    fn keep(&self, node: NodeId, id: MessageId, copy: Copy) -> bool {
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

    /// These copies are of no use any more.
    pub(crate) fn forget(&self, node: NodeId, ids: &[MessageId]) {
        let mut copies = self.copies.lock();
        let Copies { nodes, bytes } = &mut *copies;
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

    /// What members had that died with their nodes.
    fn lost(&self, is_lost: impl Fn(NodeId, Boot) -> bool) -> Vec<Delivery> {
        let mut copies = self.copies.lock();
        let Copies { nodes, bytes } = &mut *copies;
        let mut lost = Vec::new();
        for (node, of_node) in nodes.iter_mut() {
            let gone = of_node.extract_if(.., |_, copy| is_lost(*node, copy.boot));
            lost.extend(gone.map(|(_, copy)| copy.delivery));
        }
        nodes.retain(|_, of_node| !of_node.is_empty());
        *bytes -= lost.iter().map(|one| cost(&one.message)).sum::<usize>();
        lost
    }

    /// Whether every node was told what was acknowledged.
    pub(crate) fn is_settled(&self) -> bool {
        self.returns.lock().is_empty()
    }
}

impl Routing {
    /// Keeps a copy of a message for a member of another node; false if there are too many.
    pub(super) fn lend(&self, node: NodeId, id: MessageId, delivery: Delivery) -> bool {
        if self.common.nodes.oldest_release() < Release::V0_2 {
            return true;
        }
        let Some(boot) = self.routes.table().boot_of(node) else {
            return true; // it is gone already
        };
        self.lent.keep(node, id, Copy { boot, delivery })
    }

    /// Nodes died: what members there had, for others to get.
    pub(crate) fn reclaim(&self, is_lost: impl Fn(NodeId, Boot) -> bool) -> Vec<Delivery> {
        let lost = self.lent.lost(is_lost);
        if !lost.is_empty() {
            tracing::info!(
                messages = lost.len(),
                "nodes with shared subscription members failed: redelivering their messages to other members"
            );
        }
        lost
    }

    /// Members of this node are done with these.
    pub(crate) fn give_back(&self, returned: Vec<Lender>) {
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
            runtime.spawn(tell(Weak::clone(&self.this), node));
        }
    }

    fn is_alive(&self, node: NodeId, boot: Boot) -> bool {
        let peers = self.common.nodes.peers();
        peers.iter().any(|peer| {
            peer.node == node
                && peer.reach != Reach::Gone
                && peer.boot.is_none_or(|now| now <= boot)
        })
    }
}

#[cfg(test)]
impl Routing {
    /// How many copies are kept for members on other nodes.
    pub(crate) fn copies_lent(&self) -> usize {
        let copies = self.lent.copies.lock();
        copies.nodes.values().map(BTreeMap::len).sum()
    }
}

/// Tells a node what was acknowledged until there is nothing more: what goes on in a moment is one question.
async fn tell(routing: Weak<Routing>, node: NodeId) {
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
            let rest = waiting.split_off(waiting.len().min(NAMES_MAX));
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
                let ask = Ask::Routes(words::Ask::Returned(names.clone()));
                routing.common.peers.ask(node, ask, WITHIN)
            };
            if matches!(asked.await, Ok(Reply::Routes(words::Reply::Heard))) {
                break;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
}

impl Delivery {
    /// A copy of a message for a member of a shared group, whoever that is.
    pub(super) fn copy_of(letter: &Letter, share: Share) -> Self {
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
