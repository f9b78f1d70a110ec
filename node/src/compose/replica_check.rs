//! The readiness check that waits for a starting node's replicas.
//!
//! Once it has passed, it passes until the process ends. Otherwise, the replicas that a failed node
//! leaves to the survivors would make all of them unready.

use std::{path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use umbel_actors::tasks::{Next, Task, TaskHandle};
use umbel_services::{cluster::ClusterService, health::Check};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Exists once the node has been ready. Later starts do not wait for replicas that are still moving here.
const MARKER: &str = "cluster/replicated";

/// The last result of [`ClusterService::missing_replicas`].
#[derive(Clone, Default)]
pub(super) struct ReplicaCheck(Arc<Mutex<Option<usize>>>);

impl ReplicaCheck {
    pub(super) fn start(&self, cluster: &ClusterService, data_dir: &Path) -> TaskHandle {
        let state = (self.clone(), cluster.clone(), data_dir.join(MARKER));
        let task = Task::new("replica_check").every(POLL_INTERVAL);
        task.spawn(state, |(check, cluster, marker)| {
            Box::pin(async move {
                if cluster.0.transport.is_none() {
                    return Ok(Next::Stop);
                }

                let is_new_node = !marker.exists();
                let missing_replicas = cluster.missing_replicas(is_new_node).await;
                *check.0.lock() = missing_replicas;
                if missing_replicas != Some(0) {
                    return Ok(Next::Scheduled);
                }

                if is_new_node && let Err(error) = std::fs::write(&*marker, []) {
                    tracing::warn!(%error, "cannot record that this node has received its replicas");
                }
                Ok(Next::Stop)
            })
        })
    }

    pub(super) fn check(&self) -> Check {
        let missing_replicas = *self.0.lock();
        Check {
            name: "replicas",
            ok: missing_replicas == Some(0),
            detail: match missing_replicas {
                None => {
                    "this node has not compared its replicas with the other nodes yet".to_owned()
                },
                Some(0) => "this node has received its replicas".to_owned(),
                Some(count) => format!(
                    "{count} replicas have not caught up yet: `umbel ctl shard list --trouble` shows the progress"
                ),
            },
        }
    }
}
