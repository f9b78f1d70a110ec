//! What tests look at inside the parts of a broker.

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    time::Timestamp,
};

use crate::broker::{
    Broker,
    peers::home::{Ask, Reply},
    sessions::Backlog,
};

impl Broker {
    pub(super) fn now(&self) -> Timestamp {
        self.common.now()
    }

    /// Whether every connected node knows what is wanted here, and this one what is wanted there.
    pub(super) fn is_all_told(&self) -> bool {
        self.routing.is_all_told()
    }

    /// Whether this node can speak to every other and to every owner.
    pub(super) fn sees_everybody(&self) -> bool {
        self.routing.sees_everybody()
    }

    /// How many messages wait for an owner.
    pub(super) fn waiting_for_owners(&self) -> usize {
        self.routing.waiting_for_owners()
    }

    /// How many filters of other nodes are known here.
    pub(super) fn routes_len(&self) -> usize {
        self.routing.routes_len()
    }

    /// How many copies are kept for members on other nodes.
    pub(super) fn copies_lent(&self) -> usize {
        self.routing.copies_lent()
    }

    /// From now on nothing finds room to wait for another member of its shared group.
    pub(super) fn fill_leftovers(&self) {
        self.sessions.leftovers.fill();
    }

    /// Whether the homes of a shard are here now.
    pub(super) fn home_ready(&self, shard: ShardId) -> bool {
        self.sessions.home_ready(shard)
    }

    /// Looks at once which shards came and went.
    pub(super) fn follow_shards(&self) {
        self.sessions.follow_shards();
    }

    /// Has a home answer a gateway.
    pub(super) fn serve_home(&self, from: NodeId, ask: Ask) -> BoxFuture<'static, Reply> {
        self.sessions.serve_home(from, ask)
    }

    /// Deletes the acknowledged rows that wait.
    pub(super) async fn delete_now(&self) {
        self.sessions.delete_now().await;
    }

    /// One pass over what has expired.
    pub(super) fn sweep(&self, after: &mut Option<String>) -> Backlog {
        self.sessions.sweep(after)
    }

    /// How many clients left wills that are forbidden now.
    pub(super) fn forbidden_wills(&self) -> usize {
        self.sessions.forbidden_wills()
    }

    /// Where a client that is sent away should go.
    pub(super) fn server_reference(&self, client: &ClientId) -> Option<String> {
        self.connections.server_reference(client)
    }
}
