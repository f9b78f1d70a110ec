//! The request for a resend.

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{DeviceId, NodeId},
    shadow::ShadowKind,
};

use crate::{
    fleet::LocalFleet,
    model::Refused,
    rpc::{Rpc, Target},
};

/// The stored state whose messages a device may have missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missed {
    /// All unanswered commands and the next queued job, if the lost message is unknown.
    Executions,
    Delta(ShadowKind),
    AllDeltas,
    /// Holds the execution ID.
    Command(String),
    Jobs,
}

/// Publishes the part of `missed` that is still pending. Writes no device state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resend {
    pub device: DeviceId,
    pub missed: Vec<Missed>,
}

impl Rpc for Resend {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.resend(&self.device, &self.missed).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        rpc::FleetRequest,
        tests::{device, wire_format::hex},
    };

    #[test]
    fn the_resend_request_keeps_its_bytes() {
        let request = FleetRequest::Resend(Resend {
            device: device("d"),
            missed: vec![
                Missed::Executions,
                Missed::Delta(ShadowKind::Classic),
                Missed::AllDeltas,
                Missed::Command("c".to_owned()),
                Missed::Jobs,
            ],
        });
        assert_eq!(hex(&request), "270164050001000203016304");
    }
}
