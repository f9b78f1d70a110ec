//! Routing: who gets a message, on this node and on others, and what is retained.
//!
//! [`publish`] is the way of a message, once streams and sinks have seen it ([`tap`]): kept if it is to be retained, then handed to every receiver the [`router`] of this
//! node finds, to one member of each shared group ([`share`]), and to the nodes that [`routes`] knows to have more.
//! Sessions stand above it: they [join](Routing::join) with what they want, and lend their [`Queues`].

mod join;
mod publish;
mod retained;
mod retained_clear;
mod retained_quota;
mod retained_view;
mod router;
mod routes;
mod share;
mod status;
mod tap;
mod writers;

use std::sync::{Arc, Weak, atomic::AtomicBool};

use umbel_actors::ports::BoxFuture;
use umbel_core::ids::NodeId;

pub use self::retained_view::{RetainedPage, RetainedUnavailable};
pub(crate) use self::tap::Attempt;
use super::{
    batch::Queues,
    common::Common,
    mailbox::Mailboxes,
    peers::routes::{Ask, Reply},
};

/// See the module.
pub(crate) struct Routing {
    common: Arc<Common>,
    /// What the connections of this node have of their sessions.
    connected: Arc<Mailboxes>,
    queues: Weak<dyn Queues>,
    pub(super) router: router::Router,
    pub(super) retained: retained::Retained,
    routes: routes::Routes,
    pub(super) lent: share::Lent,
    /// Somebody subscribed to what this node says of itself.
    status_asked: AtomicBool,
    /// For callers that only have a reference.
    this: Weak<Self>,
}

impl Routing {
    /// Knows nobody who wants anything.
    pub(super) fn new(
        common: Arc<Common>,
        connected: Arc<Mailboxes>,
        queues: Weak<dyn Queues>,
    ) -> Arc<Self> {
        let quota = retained::Quota {
            node: retained_quota::Amount {
                messages: common.config.retained_messages_max,
                bytes: common.config.retained_bytes_max,
            },
            client: retained_quota::Amount {
                messages: common.config.retained_messages_per_client,
                bytes: common.config.retained_bytes_per_client,
            },
        };
        Arc::new_cyclic(|this| Self {
            retained: retained::Retained::new(
                Arc::clone(&common.ledger),
                quota,
                !common.is_alone(),
            ),
            routes: routes::Routes::new(&common),
            common,
            connected,
            queues,
            router: router::Router::default(),
            lent: share::Lent::default(),
            status_asked: AtomicBool::new(false),
            this: Weak::clone(this),
        })
    }

    /// See [`Broker::serve_ask`](super::Broker::serve_ask).
    pub(super) fn serve_ask(
        self: &Arc<Self>,
        from: NodeId,
        ask: Ask,
    ) -> BoxFuture<'static, Result<Reply, String>> {
        match ask {
            Ask::Advertise(advertisement) => {
                let reply = self.hear(from, &advertisement);
                Box::pin(std::future::ready(Ok(reply)))
            },
            Ask::Deliver(deliver) => self.deliver_for(from, &deliver),
            Ask::Pick(pick) => self.pick_for(from, pick),
            Ask::Retain {
                message,
                is_patient,
            } => self.keep_for(&message, is_patient),
            Ask::RetainFrom {
                message,
                is_patient,
                epoch,
            } => {
                let mut message = Arc::unwrap_or_clone(message);
                message.epoch = epoch;
                self.keep_for(&message, is_patient)
            },
            Ask::RetainedPage(asked) => {
                let page = self.retained_page(&asked);
                Box::pin(std::future::ready(Ok(Reply::RetainedPage(page))))
            },
            Ask::ClearRetained { client, shards } => {
                let cleared = Arc::clone(self).clear_here(client, shards);
                Box::pin(async move { Ok(Reply::Kept(cleared.await.into())) })
            },
            Ask::Returned(names) => {
                self.lent.forget(from, &names);
                Box::pin(std::future::ready(Ok(Reply::Heard)))
            },
        }
    }
}
