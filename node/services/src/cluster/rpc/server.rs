//! The receiving side of a request.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use umbel_actors::ports::BoxFuture;
use umbel_cluster::{
    link::{Handler, Service, Transport},
    wire,
};
use umbel_core::ids::NodeId;
use umbel_engine::peers::refused;

use super::{NodeRequest, NodeResponse, NodeRpc as _};
use crate::cluster::service::{ClusterService, LocalNode};

/// Registers the RPC handler.
pub fn serve(transport: &Arc<dyn Transport>, cluster: &ClusterService) {
    let handler = OperatorHandler(Arc::downgrade(&cluster.0));
    transport.serve(Service::Operator, Arc::new(handler));
}

/// Holds a weak reference, because the transport outlives the service.
struct OperatorHandler(Weak<LocalNode>);

impl Handler for OperatorHandler {
    fn request(&self, _from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(node) = self.0.upgrade() else {
            return refused("the node is stopping");
        };
        let cluster = ClusterService(node);
        match wire::decode(&body) {
            Ok(request) => {
                Box::pin(async move { Ok(wire::encode(&dispatch(&cluster, request).await?)) })
            },
            Err(error) => refused(&error.to_string()),
        }
    }

    fn notice(&self, from: NodeId, _body: Bytes) {
        // This release defines no one-way messages.
        tracing::debug!(peer = from.0, "ignored a one-way operator message");
    }
}

/// Boxed, so that the handlers are compiled once.
#[inline(never)]
pub(super) fn dispatch(
    cluster: &ClusterService,
    request: NodeRequest,
) -> BoxFuture<'_, Result<NodeResponse, String>> {
    Box::pin(request.handle(cluster))
}
