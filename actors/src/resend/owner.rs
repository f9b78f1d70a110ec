//! Rebuilds a device's pending messages from its rows, without waking its actor.

use bytes::Bytes;
use tokio::task::coop::consume_budget;
use umbel_core::{
    ids::{ClientId, DeviceId},
    message::{Message, Qos},
    rollouts::execution::Activity,
    shadow::{self, Origin, Reply, Request, Shadow, ShadowKind, Verb},
    topic::aws::{Operation, ShadowTopic},
};
use umbel_storage::table::Table;

use super::rpc::Missed;
use crate::{fleet::LocalFleet, model::Refused, records, shard::Shard};

/// Rows per read.
pub(super) const PAGE: usize = 128;

impl LocalFleet {
    pub(super) async fn resend(&self, device: &DeviceId, missed: &[Missed]) -> Result<(), Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term()?;
        if !has_session(shard, &client)? {
            return shard.ensure_term(term);
        }

        let mut kinds = Vec::new();
        for item in missed {
            match item {
                Missed::Executions => shard.executions.record(&client, Activity::Reachable),
                Missed::Command(id) => shard.executions.record_loss(&client, Some(id.clone()))?,
                Missed::Jobs => shard.executions.record_loss(&client, None)?,
                Missed::Delta(kind) => kinds.push(kind.clone()),
                Missed::AllDeltas => kinds.extend(shadow_kinds(shard, &client)?),
            }
        }

        for kind in kinds {
            let current = shard.rows().shadow(&client, &kind)?;
            let limits = shard.shadow_limits(&client, &kind)?;
            shard.ensure_term(term)?;
            if let Some(delta) = self.delta_message(device, kind, &current, &limits) {
                self.common.outbox.resend(delta);
            }
            consume_budget().await;
        }
        Ok(())
    }

    fn delta_message(
        &self,
        device: &DeviceId,
        kind: ShadowKind,
        current: &Shadow,
        limits: &shadow::Limits,
    ) -> Option<Message> {
        let now = self.common.clock.wall();
        let request = Request {
            shadow: kind,
            verb: Verb::Get,
            payload: Bytes::new(),
            origin: Origin::Http,
        };
        let Reply::Accepted(document) =
            shadow::handle(device, current, &request, now, limits).reply
        else {
            return None;
        };

        let payload = shadow::pending_delta(&document, limits.omits_metadata)?;
        let topic = ShadowTopic {
            device: device.clone(),
            shadow: request.shadow,
            operation: Operation::UpdateDelta,
        };
        Some(Message::from_cluster(
            topic.to_string(),
            payload,
            Qos::AtLeastOnce,
            now,
        ))
    }
}

pub(super) fn has_session(shard: &Shard, client: &ClientId) -> Result<bool, Refused> {
    Ok(shard
        .load_device(client)?
        .is_some_and(|record| record.session.is_some()))
}

fn shadow_kinds(shard: &Shard, client: &ClientId) -> Result<Vec<ShadowKind>, Refused> {
    let prefix = records::client_prefix(client);
    let mut kinds = Vec::new();
    let mut after: Option<Vec<u8>> = None;

    loop {
        let rows = shard
            .rows()
            .scan(Table::Shadow, &prefix, after.as_deref(), PAGE)?;
        let keys = rows
            .iter()
            .filter_map(|(key, _)| records::parse_shadow_key(key));
        kinds.extend(keys.map(|(_, kind)| kind));
        after = rows.get(PAGE - 1).map(|(key, _)| key.clone());
        if after.is_none() {
            return Ok(kinds);
        }
    }
}
