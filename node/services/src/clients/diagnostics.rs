//! Traces, slow consumers and subscriptions of operators, over all nodes.

use std::collections::BTreeMap;

use umbel_actors::Refused;
use umbel_core::ids::NodeId;
use umbel_mqtt::broker::diagnostics::{Answer, Ask};

use super::ClientService;

/// What the nodes say to one question.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// Of those that answered.
    pub answers: BTreeMap<NodeId, Answer>,
    /// Those that did not.
    pub missing: Vec<NodeId>,
}

impl ClientService {
    pub(super) async fn diagnose_now(&self, ask: Ask) -> Result<Diagnosis, Refused> {
        let mut all = self.cluster.diagnose_on_peers(ask.clone()).await?;
        let broker = std::sync::Arc::clone(&self.broker);
        // To look at a million sessions takes a moment.
        let own = tokio::task::spawn_blocking(move || broker.diagnose(&ask)).await;
        all.answers
            .extend([own.map_err(|_gone| Refused::Stopping)?]);
        Ok(all)
    }
}
