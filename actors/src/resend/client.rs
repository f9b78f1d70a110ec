//! Routes a resend to the shard owner.

use umbel_core::{
    ids::{ClientId, DeviceId},
    rollouts::execution::Request,
};

use super::rpc::{Missed, Resend};
use crate::{model::Refused, router::FleetRouter};

impl FleetRouter {
    /// Makes the owner publish what is still pending for a device. Until every node runs release 0.4,
    /// an owner on another node resends only commands.
    pub async fn resend(&self, device: DeviceId, missed: Vec<Missed>) -> Result<(), Refused> {
        if self.0.supports::<Resend>() {
            return self.0.call(Resend { device, missed }).await;
        }

        let client = ClientId::from(device.clone());
        if self.local().shard(&client).is_owned() {
            return self.local().resend(&device, &missed).await;
        }
        let is_command = |item: &Missed| matches!(item, Missed::Executions | Missed::Command(_));
        match self.executions() {
            Ok(executions) if missed.iter().any(is_command) => executions
                .request(&client, Request::Listening)
                .await
                .map(drop),
            _ => Ok(()),
        }
    }
}
