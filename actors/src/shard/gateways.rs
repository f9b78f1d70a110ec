//! What an owner asks gateways. The router of this node implements it, so that shards need not know the router.

use std::collections::HashSet;

use umbel_core::ids::{ClientId, SessionEpoch};

use crate::{
    bookkeeping::{incarnations::Life, wills::WillId},
    gateway::rpc::Hold,
    ports::BoxFuture,
};

/// What gateways say of their connections, and nodes of the wills they published. The router of this node asks them.
pub(crate) trait Gateways: Send + Sync {
    /// What this node says of a connection that is recorded as its own.
    fn held_here<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, Hold>;

    /// What a gateway says of a connection that is recorded as its own; nothing if it does not answer.
    fn ask_holder<'a>(
        &'a self,
        life: Life,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, Option<Hold>>;

    /// Which of these wills other nodes published. Waits for nodes that may come back, not for those that are gone.
    fn published_elsewhere(&self, wills: Vec<WillId>) -> BoxFuture<'_, HashSet<WillId>>;
}
