//! What nodes ask each other on behalf of operators.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_actors::ports::BoxFuture;
use umbel_cluster::{
    link::{Handler, Service, Transport},
    wire,
};
use umbel_core::{
    certificate::CertificateId,
    ids::{ClientId, NodeId, ShardId},
    message::Message,
    time::Timestamp,
};
use umbel_mqtt::broker::{ClientView, Kick, SubscriptionView, diagnostics};

use super::{
    peers::refused,
    report::Report,
    service::{ClusterService, LocalNode},
    snapshot_readers::{Cut, Part},
    usage::Usage,
};
use crate::{
    events::{MediaAnswer, MediaAsk},
    feed::Carried,
    identity::Attachment,
    sinks::{SinkAnswer, SinkAsk},
};

/// A question to another node. A variant is never removed or moved while an older release may be spoken to; new ones go
/// to the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    /// How it is.
    Report,
    /// Its view of some clients, in the order of their ids.
    Clients { after: Option<ClientId>, limit: u32 },
    /// Its view of one client.
    Client(ClientId),
    /// The subscriptions of a session that it keeps.
    Subscriptions(ClientId),
    /// Ends a connection that it has.
    Kick { client: ClientId, kick: Kick },
    /// Hands a message to a client that is connected to it.
    SendDirect {
        client: ClientId,
        message: Box<Message>,
    },
    /// Takes a snapshot of a shard that it owns, to be read part by part.
    Cut(ShardId),
    /// Reads on in such a snapshot.
    Part { ticket: u64, offset: u64 },
    /// What happened to devices that it owns, from a number of its own on, or from now on. It waits a moment for
    /// something to happen.
    Events { from: Option<u64> },
    /// As [`Self::Client`], with the address that the client dialled. Since release 0.2.
    Connection(ClientId),
    /// Takes a snapshot of the catalog, as the leader of the meta group, to be read part by part. Asked from release 0.2.0
    /// on.
    CutCatalog,
    /// Which clients are connected to it with these certificates. Asked from release 0.2.0 on.
    Bearers(Vec<CertificateId>),
    /// Has those who are connected to it with a certificate do what this says. Asked from release 0.2.0 on.
    Attached(Box<Attachment>),
    /// Something about traces or slow consumers. Asked from release 0.2.0 on.
    Diagnose(diagnostics::Ask),
    /// About its sinks. Asked from release 0.2.0 on.
    Sinks(SinkAsk),
    /// What its history has. Asked from release 0.2.0 on.
    History(Box<umbel_history::Query>),
    /// About its media. Asked from release 0.2.0 on.
    Media(MediaAsk),
    /// Its newest usage samples. Since release 0.3.
    Usage { limit: u16 },
}

/// What happened on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Events {
    pub told: Vec<Carried>,
    /// Where to go on.
    pub next: u64,
    /// Some were lost before these.
    pub has_gap: bool,
}

/// Its answer, of the kind of the question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    Report(Report),
    Clients(Vec<ClientView>),
    Client(Option<ClientView>),
    Subscriptions(Option<Vec<SubscriptionView>>),
    Done(bool),
    Cut(Cut),
    Part(Part),
    Events(Events),
    Connection(Option<ClientView>, Option<SocketAddr>),
    Bearers(Vec<ClientId>),
    Diagnosis(diagnostics::Answer),
    Sinks(SinkAnswer),
    History(Box<umbel_history::Answer>),
    Media(MediaAnswer),
    Usage(Vec<(Timestamp, Usage)>),
}

/// Lets other nodes ask this one.
pub fn serve(transport: &Arc<dyn Transport>, cluster: &ClusterService) {
    let handler = OperatorHandler(Arc::downgrade(&cluster.0));
    transport.serve(Service::Operator, Arc::new(handler));
}

/// The transport outlives what it serves, and must not keep it alive.
struct OperatorHandler(Weak<LocalNode>);

impl Handler for OperatorHandler {
    fn request(&self, _from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(parts) = self.0.upgrade() else {
            return refused("the node is stopping");
        };
        let cluster = ClusterService(parts);
        match wire::decode(&body) {
            Ok(ask) => Box::pin(async move { Ok(wire::encode(&cluster.answer(ask).await?)) }),
            Err(error) => refused(&error.to_string()),
        }
    }

    fn notice(&self, from: NodeId, _body: Bytes) {
        // There are none in this release.
        tracing::debug!(peer = from.0, "ignored a one-way operator message");
    }
}

#[cfg(test)]
mod tests;
