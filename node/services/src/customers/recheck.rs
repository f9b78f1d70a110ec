//! Applies the changes of device records to the open connections and streams of end users.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{FutureExt, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::{task::yield_now, time::timeout};
use umbel_actors::{
    AccessChange, Refused,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_core::ids::DeviceId;
use umbel_mqtt::broker::CatalogLease as _;

use crate::cluster::{ClusterService, rpc::NodeRpc};

/// The longest time for which a slow node delays a claim. The shard owner also announces the change.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(500);
const CONCURRENT_READS: usize = 256;
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const SWEEP_BATCH_SIZE: usize = 256;
const LIVE_END_USERS: &str = "umbel_end_users_live";

/// Unlike an announcement, the reply waits for the effect. An app can then use a device as soon as it has claimed it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecheckCustomers(pub(crate) DeviceId);

impl NodeRpc for RecheckCustomers {
    type Reply = bool;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        // The queue retries, even if the caller times out or the shard owner fails before it announces the change.
        cluster
            .0
            .access
            .receive_change(AccessChange::Device(self.0.clone()));
        Ok(recheck(cluster, &self.0).await.is_ok())
    }
}

pub(super) async fn on_all_nodes(cluster: &ClusterService, device: &DeviceId) {
    cluster
        .0
        .fleet
        .access_changes()
        .add(AccessChange::Device(device.clone()));
    Box::pin(cluster.call_all(RecheckCustomers(device.clone()), RECHECK_TIMEOUT)).await;
}

pub(crate) async fn recheck(cluster: &ClusterService, id: &DeviceId) -> Result<(), Refused> {
    let state = &cluster.0.access.live_scopes.state;
    let Some(read) = state.lock().begin_read(id) else {
        return Ok(());
    };
    let device = Box::pin(cluster.0.access.router()?.device(id)).await?;
    let principals = state.lock().finish_read(id, read, device.as_ref());
    reauthorize(cluster, principals);
    Ok(())
}

/// After lost announcements, only a new query finds the devices that have entered a scope. The apps reconnect.
pub(crate) fn reload_all(cluster: &ClusterService) {
    let mut state = cluster.0.access.live_scopes.state.lock();
    let ids: Vec<_> = state.scopes.keys().cloned().collect();
    let principals = ids.iter().flat_map(|id| state.remove(id)).collect();
    drop(state);
    reauthorize(cluster, principals);
}

/// Does not yield, because a timeout must not separate a change from its effect.
fn reauthorize(cluster: &ClusterService, principals: BTreeSet<String>) {
    if !principals.is_empty() {
        cluster.0.access.count_change();
    }
    for principal in principals {
        for connection in cluster.0.broker.connections_of_principal(&principal) {
            connection.reauthorize();
        }
    }
}

/// After a pause or a partition, announcements may still be on their way. An end user's messages wait until
/// this has read each of their devices again.
async fn confirm_scopes(cluster: &ClusterService) -> TaskResult {
    let access = &cluster.0.access;
    let Some(period) = access.period() else {
        // The next renewal starts this again.
        return Ok(Next::Scheduled);
    };

    let outdated = access.live_scopes.state.lock().outdated(period);
    let confirmations = outdated.into_iter().map(|(id, policy)| async move {
        for device in policy.devices.keys() {
            // One unavailable shard must not delay the other customers.
            timeout(RECHECK_TIMEOUT, recheck(cluster, device))
                .await
                .ok()?
                .ok()?;
        }
        let principals = access.live_scopes.state.lock().confirm(&id, period);
        reauthorize(cluster, principals);
        Some(())
    });
    let confirmations: Vec<_> = confirmations.map(FutureExt::boxed).collect();
    let results: Vec<_> = stream::iter(confirmations)
        .buffer_unordered(CONCURRENT_READS)
        .collect()
        .await;
    Ok(if results.contains(&None) {
        Next::After(RECHECK_TIMEOUT)
    } else {
        Next::Scheduled
    })
}

pub(crate) fn start_confirmation(cluster: &ClusterService) -> TaskHandle {
    Task::new("end_user_confirmation")
        .on(cluster.0.access.lapse_signal())
        .spawn(cluster.clone(), |cluster| Box::pin(confirm_scopes(cluster)))
}

/// Starts the task that frees the scopes of end users who have left.
pub(crate) fn start_sweep(cluster: &ClusterService) -> TaskHandle {
    metrics::describe_gauge!(
        LIVE_END_USERS,
        "End users with a recent MQTT connection or event stream on this node"
    );

    Task::new("end_user_sweep")
        .every(SWEEP_INTERVAL)
        .spawn(cluster.clone(), |cluster| {
            Box::pin(async {
                sweep(cluster).await;
                Ok(Next::Scheduled)
            })
        })
}

async fn sweep(cluster: &ClusterService) {
    let state = &cluster.0.access.live_scopes.state;
    let is_connected = |principal: &str| {
        !cluster
            .0
            .broker
            .connections_of_principal(principal)
            .is_empty()
    };

    let ids: Vec<_> = state.lock().scopes.keys().cloned().collect();
    for batch in ids.chunks(SWEEP_BATCH_SIZE) {
        for id in batch {
            state.lock().remove_if_unused(id, is_connected);
        }
        yield_now().await;
    }
    let count = u32::try_from(state.lock().scopes.len()).unwrap_or(u32::MAX);
    metrics::gauge!(LIVE_END_USERS).set(count);
}
