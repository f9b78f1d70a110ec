//! Records certificate use at the shard owners in batches, instead of with one log entry per
//! connect. Then retires the certificates that the used ones replace.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskHandle, TaskResult};

use super::CertificateService;
use crate::identity::AccessControl;

const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// Keeps a batch's log entry below 1 MiB.
const BATCH_SIZE: usize = 256;

/// Interval for evicting the cached policies of certificates without a connection.
const EVICTION_INTERVAL: Duration = Duration::from_mins(1);

/// Starts the task that evicts the cached policies of certificates without a connection.
pub(super) fn spawn_eviction(
    service: &CertificateService,
    access: &Arc<AccessControl>,
) -> TaskHandle {
    let broker = Arc::clone(&service.cluster.0.broker);
    let access = Arc::clone(access);
    let task = Task::new("policy_cache_eviction").every(EVICTION_INTERVAL);
    task.spawn((access, broker), |state| {
        let (access, broker) = state.clone();
        Box::pin(async move {
            // The sweep visits every connection.
            tokio::task::spawn_blocking(move || access.evict_unused(&broker)).await?;
            Ok(Next::Scheduled)
        })
    })
}

pub(super) fn spawn(service: &CertificateService, access: &Arc<AccessControl>) -> TaskHandle {
    let state = (service.clone(), Arc::clone(access));
    Task::new("certificate_usage")
        .every(FLUSH_INTERVAL)
        .spawn(state, |(service, access)| {
            Box::pin(record_batch(service, access))
        })
}

async fn record_batch(service: &CertificateService, access: &AccessControl) -> TaskResult {
    let batch = access.uses().take(BATCH_SIZE);
    if batch.is_empty() {
        return Ok(Next::Scheduled);
    }
    let result = service.router.record_certificate_uses(&batch).await;
    let renewals = result.inspect_err(|_| access.uses().requeue(batch))?;

    for (id, _) in renewals {
        if let Err(error) = service.retire(id).await {
            tracing::debug!(refused = %error, certificate = %id, "cannot deactivate the predecessors of a certificate yet");
        }
    }
    Ok(Next::After(Duration::ZERO))
}
