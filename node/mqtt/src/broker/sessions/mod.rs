//! Durable sessions. They are stored in the client's shard and served by its owner.
//!
//! [`home`] holds the sessions and pushes to attached connections. [`durable`] writes their rows,
//! and [`recover`] reloads them after a restart or an owner change. The [`Routing`] layer below
//! delivers through [`Queues`]. The connection layer above is reached only through attached
//! proxies.

mod adopt;
mod backfill;
mod cleanup;
mod durable;
mod end;
mod home;
mod obsolete;
mod offline_members;
mod recover;
mod redistribute;
mod stored_subscriptions;
mod subscriptions;
mod sweep;
mod transfer;
mod wills;

use std::sync::{Arc, Weak};

use umbel_core::{
    ids::{ShardId, Term},
    message::Qos,
};
use umbel_storage::{ProposeError, Receipt, Write};

pub(crate) use self::{
    backfill::Backfill,
    home::{AttachRejection, AttachedProxy},
    stored_subscriptions::{SubscriptionRows, UncommittedSubscriptions},
    subscriptions::NewSubscription,
    sweep::Backlog,
};
pub use self::{recover::Recovered, wills::PolicyResolver};
use super::{
    batch::{Batch, Queues, Row},
    common::Common,
    delivery::Delivery,
    mailbox::{EnqueueResult, Mailbox, Mailboxes},
    receipts::ReceiptKey,
    retry::RetryPolicy,
    routing::Routing,
};

pub(crate) struct Sessions {
    common: Arc<Common>,
    pub(super) routing: Arc<Routing>,
    /// The durable sessions of the shards that this node owns.
    pub(super) durable: home::DurableSessions,
    deletions: durable::Deletions,
    cleanups: cleanup::PendingCleanups,
    offline_members: offline_members::OfflineMembers,
    pub(super) leftovers: redistribute::Leftovers,
    /// Indexed by shard.
    reassignment_gates: Box<[transfer::ReassignmentGate]>,
    wills: wills::Wills,
    /// Lets methods that take `&self` obtain an `Arc`.
    weak_self: Weak<Self>,
}

impl Sessions {
    /// Also creates the routing layer. `connected` holds the mailboxes of this node's connections.
    pub(super) fn new(common: Arc<Common>, connected: Arc<Mailboxes>) -> Arc<Self> {
        Arc::new_cyclic(|weak_self: &Weak<Self>| Self {
            routing: Routing::new(
                Arc::clone(&common),
                connected,
                Weak::clone(weak_self) as Weak<dyn Queues>,
            ),
            durable: home::DurableSessions::new(common.ledger.shards()),
            reassignment_gates: (0..common.ledger.shards())
                .map(|_| transfer::ReassignmentGate::default())
                .collect(),
            common,
            deletions: durable::Deletions::default(),
            cleanups: cleanup::PendingCleanups::default(),
            offline_members: offline_members::OfflineMembers::default(),
            leftovers: redistribute::Leftovers::default(),
            wills: wills::Wills::default(),
            weak_self: Weak::clone(weak_self),
        })
    }

    /// Starts a fan-out to local sessions.
    fn batch(&self, retry_policy: RetryPolicy) -> Batch {
        let queues = self.weak_self.upgrade();
        Batch::new(queues.map(|queues| queues as Arc<dyn Queues>), retry_policy)
    }
}

impl Queues for Sessions {
    fn offer(&self, mailbox: &Arc<Mailbox>, delivery: &Delivery) -> EnqueueResult {
        let result = self.offer_to(mailbox, delivery);
        // Until `settle`, a purge would delete a row that another member needs, and leave its receipt.
        if delivery.share.is_some() && matches!(result, EnqueueResult::ToStore { .. }) {
            self.leftovers.hold_row(mailbox.client());
            if delivery.qos == Qos::ExactlyOnce {
                mailbox.add_unsettled_row();
            }
        }
        result
    }

    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        self.propose(shard, term, writes)
    }

    fn settle(
        &self,
        rows: Vec<Row>,
        receipt: Option<ReceiptKey>,
        outcome: Result<(), ProposeError>,
    ) {
        self.settle(rows, receipt, outcome);
    }

    fn has_stored_generation(&self, shard: ShardId) -> bool {
        self.durable.unwritten_generation(shard).is_none()
    }

    fn common(&self) -> &Common {
        &self.common
    }
}
