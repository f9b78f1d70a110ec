//! Cluster-wide traces, slow consumers and operator subscriptions.

use std::{cmp::Reverse, collections::BTreeMap};

use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::ids::NodeId;
use umbel_mqtt::broker::{
    RetainedPage, RetainedUnavailable,
    diagnostics::{BACKLOGS_MAX, Backlog, DiagnosticsRequest, DiagnosticsResponse},
};

use super::ClientService;
use crate::access::{FleetScope, Scope};

/// The nodes' responses to a diagnostics request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    pub responses: BTreeMap<NodeId, DiagnosticsResponse>,
    /// Nodes that did not respond.
    pub missing_nodes: Vec<NodeId>,
}

/// The clients with the longest queues, longest first.
pub struct SlowConsumers {
    pub backlogs: Vec<(NodeId, Backlog)>,
    /// Nodes that did not respond.
    pub missing_nodes: Vec<NodeId>,
}

impl ClientService {
    pub fn slow_consumers<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<SlowConsumers, Refused>> {
        Box::pin(async move {
            let Diagnosis {
                responses,
                missing_nodes,
            } = self.diagnose(DiagnosticsRequest::Backlogs).await?;
            let mut all_backlogs: Vec<(NodeId, Backlog)> = Vec::new();
            for (node, response) in responses {
                if let DiagnosticsResponse::Backlogs(backlogs) = response {
                    all_backlogs.extend(backlogs.into_iter().map(|backlog| (node, backlog)));
                }
            }

            let mut backlogs = scope
                .filter_by_device(&self.router, all_backlogs, |(_, backlog)| {
                    backlog.client.as_str()
                })
                .await;
            backlogs.sort_by_key(|(_, backlog)| Reverse(backlog.queued));
            backlogs.truncate(BACKLOGS_MAX);
            Ok(SlowConsumers {
                backlogs,
                missing_nodes,
            })
        })
    }

    /// Lists the retained messages of all topics.
    pub fn retained_page<'a>(
        &'a self,
        _scope: FleetScope,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<RetainedPage, RetainedUnavailable>> {
        Box::pin(self.broker.retained_list(after, limit))
    }

    pub(super) async fn gather_diagnosis(
        &self,
        request: DiagnosticsRequest,
    ) -> Result<Diagnosis, Refused> {
        let mut diagnosis = self.cluster.diagnose_on_peers(request.clone()).await?;
        let broker = std::sync::Arc::clone(&self.broker);
        // This may scan a million sessions.
        let local_response = tokio::task::spawn_blocking(move || broker.diagnose(&request)).await;
        diagnosis
            .responses
            .extend([local_response.map_err(|_error| Refused::Stopping)?]);
        Ok(diagnosis)
    }
}
