//! Durable sessions: what outlives a connection, in the shard of its client and on the node that owns it.
//!
//! [`home`] has the sessions and feeds the connections that attach to them, [`durable`] writes their rows, [`recover`] reads
//! them again after a restart or a change of owner. [`Routing`] stands below and brings messages by the [`Queues`] that are
//! lent to it here; connections stand above, and are reached only as the windows that they attach.

mod backfill;
mod cleanup;
mod durable;
mod end;
mod home;
mod obsolete;
mod offline_members;
mod recover;
mod redistribute;
mod subscriptions;
mod sweep;
mod wills;

use std::sync::{Arc, Weak};

use umbel_core::ids::{ShardId, Term};
use umbel_storage::{Receipt, Refusal, Write};

pub(crate) use self::{
    backfill::Backfill,
    home::{Gateway, NotAttached},
    subscriptions::Asked,
    sweep::Backlog,
};
pub use self::{recover::Recovered, wills::Rights};
use super::{
    batch::{Batch, Queues, Row},
    common::Common,
    delivery::Delivery,
    mailbox::{Delivered, Mailbox, Mailboxes},
    retry::Patience,
    routing::Routing,
};

/// See the module.
pub(crate) struct Sessions {
    common: Arc<Common>,
    pub(super) routing: Arc<Routing>,
    /// The lasting parts of sessions whose clients' shards this node owns.
    pub(super) homes: home::Homes,
    deletions: durable::Deletions,
    clearing: cleanup::Clearing,
    away: offline_members::Away,
    pub(super) leftovers: redistribute::Leftovers,
    wills: wills::Wills,
    /// For callers that only have a reference.
    this: Weak<Self>,
}

impl Sessions {
    /// No sessions yet, and the routing below them; `connected` is what connections of this node have of theirs.
    pub(super) fn new(common: Arc<Common>, connected: Arc<Mailboxes>) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| Self {
            routing: Routing::new(
                Arc::clone(&common),
                connected,
                Weak::clone(this) as Weak<dyn Queues>,
            ),
            homes: home::Homes::new(common.ledger.shards()),
            common,
            deletions: durable::Deletions::default(),
            clearing: cleanup::Clearing::default(),
            away: offline_members::Away::default(),
            leftovers: redistribute::Leftovers::default(),
            wills: wills::Wills::default(),
            this: Weak::clone(this),
        })
    }

    /// Takes messages to sessions of this node.
    fn batch(&self, patience: Patience) -> Batch {
        let queues = self.this.upgrade();
        Batch::new(queues.map(|queues| queues as Arc<dyn Queues>), patience)
    }
}

impl Queues for Sessions {
    fn offer(&self, mailbox: &Arc<Mailbox>, delivery: &Delivery) -> Delivered {
        self.offer_to(mailbox, delivery)
    }

    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        self.propose(shard, term, writes)
    }

    fn settle(&self, rows: Vec<Row>, outcome: Result<(), Refusal>) {
        self.settle(rows, outcome);
    }
}
