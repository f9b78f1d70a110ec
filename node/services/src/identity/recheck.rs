//! Applies changes of device and certificate records to the open connections on all nodes.
//!
//! The shard owner announces the ID of a changed record until each node has confirmed it. A node that has connections of that
//! device or certificate reads the record again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{task::yield_now, time::timeout};
use umbel_actors::{
    AccessChange, AccessChanges, Refused,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_core::{
    certificates::{Certificate, CertificateId, ClientIdScope},
    device::Admission,
    ids::{DeviceId, NodeId},
};
use umbel_mqtt::broker::OpenConnection;

use super::{AccessControl, Attachment, attached_policies::AttachedPolicies};
use crate::{
    cluster::{ClusterService, rpc::NodeRpc},
    customers,
};

/// The longest time for which one slow node or shard delays other changes. The request is then retried.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CHANGES_PER_MESSAGE: usize = 1_000;
const CONCURRENT_READS: usize = 128;

#[derive(Default)]
pub(super) struct Rechecks {
    /// See [`Authenticator::change_count`](umbel_mqtt::authenticate::Authenticator::change_count).
    pub(super) change_count: AtomicU64,
    pub(super) attachment_count: AtomicU64,
    pub(super) queue: AccessChanges,
    /// Failed reads, and the expansion of [`AccessChange::All`]. Bounded by the connections of this node.
    backlog: Mutex<BTreeSet<AccessChange>>,
}

impl AccessControl {
    /// Call this after a change and before the search for its connections.
    pub(crate) fn count_change(&self) {
        self.rechecks.change_count.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn receive_change(&self, change: AccessChange) {
        self.count_change();
        self.recheck_later(change);
    }

    pub(crate) fn recheck_later(&self, change: AccessChange) {
        self.rechecks.queue.add(change);
    }
}

/// Announces changed records to a node. Idempotent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Recheck(pub(crate) Vec<AccessChange>);

impl NodeRpc for Recheck {
    type Reply = bool;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        for change in self.0 {
            cluster.0.access.receive_change(change);
        }
        Ok(true)
    }
}

/// Announces and applies changed records, until the handles are dropped.
pub fn start_rechecks(cluster: &ClusterService) -> [TaskHandle; 7] {
    [
        customers::start_confirmation(cluster),
        customers::start_sweep(cluster),
        super::deleted_users::start(cluster),
        super::dependencies::start(cluster),
        Task::new("access_announcement")
            .on(cluster.0.fleet.access_changes().trigger())
            .spawn((cluster.clone(), BTreeMap::new()), |(cluster, unsent)| {
                Box::pin(announce(cluster, unsent))
            }),
        Task::new("access_recheck")
            .on(cluster.0.access.rechecks.queue.trigger())
            .spawn(cluster.clone(), |cluster| Box::pin(recheck_queue(cluster))),
        Task::new("access_recheck_backlog")
            .every(RETRY_INTERVAL)
            .spawn(cluster.clone(), |cluster| {
                Box::pin(recheck_backlog(cluster))
            }),
    ]
}

async fn announce(
    cluster: &ClusterService,
    unsent: &mut BTreeMap<NodeId, AccessChanges>,
) -> TaskResult {
    let peers = cluster.peer_ids();
    unsent.retain(|node, _| peers.contains(node));
    for change in cluster.0.fleet.access_changes().take(usize::MAX) {
        for node in &peers {
            unsent.entry(*node).or_default().add(change.clone());
        }
        cluster.0.access.receive_change(change);
    }

    let calls: Vec<_> = unsent
        .iter()
        .map(|(node, queue)| send_batch(cluster, *node, queue))
        .collect();
    let delay = join_all(calls).await.into_iter().flatten().min();
    Ok(delay.map_or(Next::Scheduled, Next::After))
}

/// Returns the delay before the next batch, or `None` if the queue was empty.
async fn send_batch(
    cluster: &ClusterService,
    node: NodeId,
    queue: &AccessChanges,
) -> Option<Duration> {
    let batch = queue.take(CHANGES_PER_MESSAGE);
    if batch.is_empty() {
        return None;
    }

    let replies = cluster
        .call_nodes(vec![node], Recheck(batch.clone()), ROUND_TIMEOUT)
        .await;
    if replies.missing_nodes.is_empty() {
        return Some(Duration::ZERO);
    }

    for change in batch {
        queue.add(change);
    }
    Some(RETRY_INTERVAL)
}

async fn recheck_queue(cluster: &ClusterService) -> TaskResult {
    let batch = cluster.0.access.rechecks.queue.take(CONCURRENT_READS);
    // The backlog's task retries and reports failures.
    Ok(recheck_batch(cluster, batch, ROUND_TIMEOUT)
        .await
        .unwrap_or(Next::After(Duration::ZERO)))
}

/// Tries each entry once, so that one unreachable shard does not block the others.
async fn recheck_backlog(cluster: &ClusterService) -> TaskResult {
    let backlog = Vec::from_iter(std::mem::take(
        &mut *cluster.0.access.rechecks.backlog.lock(),
    ));
    let mut result = Ok(Next::Scheduled);
    for batch in backlog.chunks(CONCURRENT_READS) {
        result = recheck_batch(cluster, batch.to_vec(), Duration::MAX)
            .await
            .and(result);
        yield_now().await;
    }
    result
}

async fn recheck_batch(
    cluster: &ClusterService,
    batch: Vec<AccessChange>,
    time_limit: Duration,
) -> TaskResult {
    if batch.is_empty() {
        return Ok(Next::Scheduled);
    }

    let reads: Vec<_> = batch
        .iter()
        .map(|change| timeout(time_limit, recheck(cluster, change)))
        .collect();
    let results = join_all(reads).await;

    let mut outcome = Ok(Next::After(Duration::ZERO));
    for (change, result) in batch.into_iter().zip(results) {
        if let Err(error) = result.unwrap_or(Err(Refused::Unavailable)) {
            cluster.0.access.rechecks.backlog.lock().insert(change);
            outcome = Err(error.into());
        }
    }
    outcome
}

async fn recheck(cluster: &ClusterService, change: &AccessChange) -> Result<(), Refused> {
    match change {
        AccessChange::Certificate(id) => recheck_certificate(cluster, id).await,
        AccessChange::Device(device) | AccessChange::DeviceDeleted(device) => {
            let was_deleted = matches!(change, AccessChange::DeviceDeleted(_));
            recheck_device(cluster, device, was_deleted).await?;
            customers::recheck(cluster, device).await
        },
        AccessChange::All => {
            customers::reload_all(cluster);
            let backlog = &cluster.0.access.rechecks.backlog;
            let enqueue = |connection: OpenConnection| {
                backlog
                    .lock()
                    .extend(changes_to_recheck(&connection.principal, connection.device));
            };
            cluster.0.broker.visit_connections(enqueue).await;
            Ok(())
        },
    }
}

/// The records on which the permissions of a connection can depend.
pub(super) fn changes_to_recheck(
    principal: &str,
    device: Option<DeviceId>,
) -> impl Iterator<Item = AccessChange> {
    let certificate = principal.parse().ok().map(AccessChange::Certificate);
    certificate
        .into_iter()
        .chain(device.map(AccessChange::Device))
}

async fn recheck_device(
    cluster: &ClusterService,
    device: &DeviceId,
    was_deleted: bool,
) -> Result<(), Refused> {
    let access = &cluster.0.access;
    // Find the connections first. A later one has read a later record.
    let connections = cluster.0.broker.connections_of_device(device);

    // The shard owner closes the connection that has the device's own ID.
    let secondary_connections: Vec<_> = connections
        .iter()
        .filter(|connection| connection.client().as_str() != device.as_str())
        .collect();
    let needs_record = was_deleted || access.admission == Admission::Listed;
    if needs_record
        && !secondary_connections.is_empty()
        && !access.registry()?.is_listed(device).await?
    {
        secondary_connections
            .into_iter()
            .for_each(OpenConnection::disconnect);
    }

    if !connections.is_empty() && access.policies.has_group_policies() {
        access.fetch_groups(device, false).await?;
        connections.iter().for_each(OpenConnection::reauthorize);
    }
    Ok(())
}

async fn recheck_certificate(cluster: &ClusterService, id: &CertificateId) -> Result<(), Refused> {
    let access = &cluster.0.access;
    let connections = cluster.0.broker.connections_of_principal(&id.to_string());
    // HTTPS requests use the cache too.
    if connections.is_empty() && access.attached_policies.get(id).is_none() {
        return Ok(());
    }
    // The revocation list covers a deleted record.
    let Some(record) = access.registry()?.certificate(id).await? else {
        return Ok(());
    };

    connections
        .iter()
        .filter(|connection| !has_same_device(connection, &record))
        .for_each(OpenConnection::disconnect);

    let attachment = Attachment::from(&record);
    if access.attached_policies.get(id).unwrap_or_default()
        != AttachedPolicies::from(attachment.clone())
    {
        cluster.apply_attachment(attachment).await;
    }
    connections.iter().for_each(OpenConnection::reauthorize);
    Ok(())
}

/// Whether a new connect would act for the same device.
fn has_same_device(connection: &OpenConnection, record: &Certificate) -> bool {
    match connection
        .policy
        .context()
        .filter(|context| context.is_registered)
    {
        Some(context) => {
            context.thing.as_ref() == record.device_for(connection.client())
                && (connection.device == context.thing || record.client_ids == ClientIdScope::Any)
        },
        None => !connection.is_attached || connection.device == record.device,
    }
}
