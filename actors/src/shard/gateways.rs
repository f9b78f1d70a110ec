//! Queries from a shard owner to gateways. The router implements the trait, so that shards do not
//! depend on the router.

use std::collections::HashSet;

use umbel_core::ids::{ClientId, SessionEpoch};

use crate::{
    bookkeeping::{incarnations::Incarnation, wills::WillId},
    gateway::rpc::HoldStatus,
    ports::BoxFuture,
};

/// Queries gateways for their connections, and nodes for the wills they published.
pub(crate) trait Gateways: Send + Sync {
    /// Returns the status of a connection that is recorded for this node.
    fn local_hold_status<'a>(
        &'a self,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, HoldStatus>;

    /// Queries a gateway for the status of a connection recorded for it. Returns `None` if it does
    /// not respond.
    fn query_hold_status<'a>(
        &'a self,
        incarnation: Incarnation,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, Option<HoldStatus>>;

    /// Returns the state of an inbound bridge on this node, if it is known.
    fn is_bridge_connected(&self, publisher: &ClientId) -> Option<bool>;

    /// Returns those of `wills` that other nodes have published. Waits for nodes that may
    /// reconnect, but not for nodes that are gone.
    fn published_elsewhere(&self, wills: Vec<WillId>) -> BoxFuture<'_, HashSet<WillId>>;
}
