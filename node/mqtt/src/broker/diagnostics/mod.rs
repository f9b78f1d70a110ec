//! Client diagnostics for operators: packet traces, ad hoc subscriptions and slow consumers.
//!
//! [`DiagnosticsRequest`] and [`DiagnosticsResponse`] are sent between nodes since release 0.2, so
//! only append variants and fields.

mod trace;
mod watch;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use umbel_core::ids::{ClientId, NodeId};

pub(crate) use self::trace::{TraceInput, Tracer};
pub use self::{
    trace::{NodeTrace, TRACES_MAX, TraceEntry, TraceEvent, TraceSettings, holds_credentials},
    watch::Watch,
};
use super::{Broker, mailbox::Mailbox};

/// Maximum number of slow consumers that a node reports.
pub const BACKLOGS_MAX: usize = 100;

/// A diagnostics request, sent to every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosticsRequest {
    /// Starts tracing a client. Idempotent for the same recording. A different recording replaces
    /// it.
    StartTrace(ClientId, TraceSettings),
    /// Stops the trace and keeps its entries.
    StopTrace(ClientId),
    /// Reads the entries after a per-node cursor.
    ReadTrace(ClientId, Vec<(NodeId, u64)>),
    /// Lists the sessions with the longest queues.
    Backlogs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosticsResponse {
    /// Its trace of the client, if it has one. Entries are only in the answer to [`DiagnosticsRequest::ReadTrace`].
    Trace(Option<NodeTrace>),
    /// The node has reached its limit of traces.
    Full,
    /// The longest queue first.
    Backlogs(Vec<Backlog>),
}

/// The queue lengths of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub client: ClientId,
    pub is_connected: bool,
    /// Messages that were sent and not acknowledged.
    pub inflight: u64,
    /// Messages that were not sent yet.
    pub queued: u64,
}

impl Broker {
    /// Handles a diagnostics request. Returns this node's ID and its response.
    pub fn diagnose(&self, request: &DiagnosticsRequest) -> (NodeId, DiagnosticsResponse) {
        let tracer = &self.common.tracer;
        let node_id = self.common.nodes.me();
        let response = match request {
            DiagnosticsRequest::StartTrace(client, settings)
                if !tracer.start(client, *settings) =>
            {
                DiagnosticsResponse::Full
            },
            DiagnosticsRequest::StartTrace(client, _) => {
                DiagnosticsResponse::Trace(tracer.read(client, u64::MAX))
            },
            DiagnosticsRequest::StopTrace(client) => {
                tracer.stop(client);
                DiagnosticsResponse::Trace(tracer.read(client, u64::MAX))
            },
            DiagnosticsRequest::ReadTrace(client, cursor) => {
                let cursor = cursor.iter().find(|(node, _)| *node == node_id);
                DiagnosticsResponse::Trace(
                    tracer.read(client, cursor.map_or(0, |(_, number)| *number)),
                )
            },
            DiagnosticsRequest::Backlogs => DiagnosticsResponse::Backlogs(self.backlogs()),
        };
        (node_id, response)
    }

    /// Scans all sessions. Call it on a blocking thread.
    fn backlogs(&self) -> Vec<Backlog> {
        let mut backlogs = Vec::new();
        let mut collect = |mailbox: &Mailbox, is_connected| {
            let (inflight, queued) = mailbox.lock().backlog();
            if queued > 0 {
                backlogs.push(Backlog {
                    client: mailbox.client().clone(),
                    is_connected,
                    inflight: inflight as u64,
                    queued,
                });
            }
        };

        self.connections.connected.for_each(|mailbox| {
            // A proxy's messages are counted with its durable session.
            if !mailbox.is_proxy() {
                collect(mailbox, true);
            }
        });
        for session in self.sessions.durable.iter() {
            collect(&session, session.is_connected());
        }

        backlogs.sort_by_key(|backlog| Reverse(backlog.queued));
        backlogs.truncate(BACKLOGS_MAX);
        backlogs
    }

    pub(crate) fn tracer(&self) -> &Tracer {
        &self.common.tracer
    }
}
