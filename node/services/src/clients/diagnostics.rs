//! Cluster-wide traces, slow consumers and operator subscriptions.

use std::collections::BTreeMap;

use umbel_actors::Refused;
use umbel_core::ids::NodeId;
use umbel_mqtt::broker::diagnostics::{DiagnosticsRequest, DiagnosticsResponse};

use super::ClientService;

/// The nodes' responses to a diagnostics request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    pub responses: BTreeMap<NodeId, DiagnosticsResponse>,
    /// Nodes that did not respond.
    pub missing: Vec<NodeId>,
}

impl ClientService {
    pub(super) async fn gather_diagnosis(
        &self,
        request: DiagnosticsRequest,
    ) -> Result<Diagnosis, Refused> {
        let mut diagnosis = self.cluster.diagnose_on_peers(request.clone()).await?;
        let broker = std::sync::Arc::clone(&self.broker);
        // This may scan a million sessions.
        let local = tokio::task::spawn_blocking(move || broker.diagnose(&request)).await;
        diagnosis
            .responses
            .extend([local.map_err(|_error| Refused::Stopping)?]);
        Ok(diagnosis)
    }
}
