//! Test access to broker internals.

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    time::Timestamp,
};

use crate::broker::{
    Broker,
    peers::home::{SessionRequest, SessionResponse},
    sessions::Backlog,
};

impl Broker {
    pub(super) fn now(&self) -> Timestamp {
        self.common.now()
    }

    pub(super) fn is_converged(&self) -> bool {
        self.routing.is_converged()
    }

    pub(super) fn sees_all_subscriptions(&self) -> bool {
        self.routing.sees_all_subscriptions()
    }

    pub(super) fn waiting_for_owners(&self) -> usize {
        self.routing.waiting_for_owners()
    }

    pub(super) fn routes_len(&self) -> usize {
        self.routing.routes_len()
    }

    pub(super) fn backup_count(&self) -> usize {
        self.routing.backup_count()
    }

    /// Exhausts the memory limit for redistribution.
    pub(super) fn fill_leftovers(&self) {
        self.sessions.leftovers.fill();
    }

    pub(super) fn is_shard_ready(&self, shard: ShardId) -> bool {
        self.sessions.is_shard_ready(shard)
    }

    /// Applies shard ownership changes immediately.
    pub(super) fn follow_shards(&self) {
        self.sessions.follow_shards();
    }

    pub(super) fn handle_session_request(
        &self,
        from: NodeId,
        request: SessionRequest,
    ) -> BoxFuture<'static, SessionResponse> {
        self.sessions.handle_request(from, request)
    }

    pub(super) async fn delete_now(&self) {
        self.sessions.delete_now().await;
    }

    pub(super) fn sweep(&self) -> Backlog {
        self.sessions.sweep()
    }

    pub(super) fn forbidden_wills(&self) -> usize {
        self.sessions.forbidden_wills()
    }

    pub(super) fn server_reference(&self, client: &ClientId) -> Option<String> {
        self.connections.server_reference(client)
    }
}
