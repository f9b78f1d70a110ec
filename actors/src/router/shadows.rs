//! Requests to shadows, wherever the device's owner is.

use tokio::time::Instant;
use umbel_core::{
    ids::{ClientId, DeviceId},
    shadow::{self, Request},
};
use umbel_storage::nodes::Reach;

use super::{FleetRouter, Inner};
use crate::{
    fleet::rpc::{ReadStaleShadow, ShadowCall},
    model::Refused,
    rpc::route::Patience,
};

impl FleetRouter {
    /// Works on a shadow request. It is on its way, in order, at the first poll. Answers over MQTT, refusals included,
    /// are published before this returns.
    pub async fn shadow(
        &self,
        device: &DeviceId,
        request: Request,
    ) -> Result<shadow::Reply, Refused> {
        self.shadow_within(device, request, Patience::Short).await
    }

    /// As [`Self::shadow`], and waits longer for an owner.
    pub async fn shadow_patiently(
        &self,
        device: &DeviceId,
        request: Request,
    ) -> Result<shadow::Reply, Refused> {
        self.shadow_within(device, request, Patience::Long).await
    }

    async fn shadow_within(
        &self,
        device: &DeviceId,
        request: Request,
        patience: Patience,
    ) -> Result<shadow::Reply, Refused> {
        let kept = request.origin.is_mqtt().then(|| request.clone());
        let refused = match self.0.ask_shadow(device, request, patience).await {
            Ok(reply) => return Ok(reply),
            Err(why) => why,
        };
        if let Some(request) = kept {
            self.0.fleet.reject(device, &request, refused).await;
        }
        Err(refused)
    }

    /// A shadow as any node has it that keeps a copy: quick, and maybe a moment old. The request is a get.
    pub async fn shadow_stale(
        &self,
        device: &DeviceId,
        request: Request,
    ) -> Result<shadow::Reply, Refused> {
        let inner = &self.0;
        match inner.fleet.glance(device, &request) {
            Err(Refused::NotOwner) => inner.glance_elsewhere(device, request).await,
            told => told,
        }
    }
}

impl Inner {
    /// Reads a shadow at whichever other node keeps a copy.
    async fn glance_elsewhere(
        &self,
        device: &DeviceId,
        request: Request,
    ) -> Result<shadow::Reply, Refused> {
        let deadline = Instant::now() + self.timing.deadline;
        let request = ReadStaleShadow {
            device: device.clone(),
            request,
        };
        let peers = self.nodes.peers();
        for peer in peers.iter().filter(|peer| peer.reach == Reach::Connected) {
            let within = deadline.saturating_duration_since(Instant::now());
            if let Ok(Ok(reply)) = self.call_node(peer.node, request.clone(), within).await {
                return Ok(reply);
            }
        }
        Err(Refused::Unavailable)
    }

    async fn ask_shadow(
        &self,
        device: &DeviceId,
        request: Request,
        patience: Patience,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.fleet.shard(&client);
        if shard.term().is_ok() {
            let is_read = request.verb == shadow::Verb::Get;
            let asked = self.fleet.ask_shadow(device, request.clone(), None);
            match self.here(asked).await {
                Err(Refused::NotOwner) => {},
                // A read changes nothing, whatever became of it.
                Err(Refused::Unknown) if is_read => return Err(Refused::Unavailable),
                done => return done,
            }
        }
        let request = ShadowCall {
            call: self.new_call(),
            device: device.clone(),
            request,
        };
        self.call_shard(shard, request, patience).await
    }
}
