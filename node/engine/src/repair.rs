//! A gateway's part of an online repair.

use std::sync::Arc;

use umbel_cluster::meta::Meta;
use umbel_mqtt::broker::Broker;

/// Disconnects the clients of each shard that a repair rebuilds. A connection could otherwise rely
/// on a lost subscription, or skip new messages that reuse the sequence numbers of lost ones.
pub(crate) async fn disconnect_repaired_shards(meta: Arc<Meta>, broker: Arc<Broker>) {
    let mut map_updates = meta.watch();
    let mut previous_map = meta.map();
    while map_updates.changed().await.is_ok() {
        let map = meta.map();
        for (shard, rebuild) in &map.repairs.shards {
            let previous_rebuild = previous_map.repairs.shards.get(shard);
            if previous_rebuild.is_none_or(|previous_rebuild| previous_rebuild.term != rebuild.term)
            {
                let clients = broker.disconnect_shard(*shard).await;
                tracing::info!(%shard, clients, "disconnected the clients of a repaired shard");
            }
        }
        previous_map = map;
    }
}
