//! Has the owners note which certificates were used: a few entries of the log for all that came since the last time, instead of
//! one for each connect. What a new certificate replaces is over then.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskHandle, TaskResult};

use super::CertificateService;
use crate::identity::AccessControl;

/// How soon a use is known everywhere.
const EVERY: Duration = Duration::from_secs(5);
/// Certificates that are noted at once: less than a mebibyte in the log.
const TOGETHER_MAX: usize = 256;

/// How soon it is forgotten which policies certificates have that nobody is connected with.
const TIDY_EVERY: Duration = Duration::from_mins(1);

/// Starts the task that evicts the cached policies of certificates without a connection.
pub(super) fn spawn_eviction(
    service: &CertificateService,
    access: &Arc<AccessControl>,
) -> TaskHandle {
    let (broker, access) = (Arc::clone(&service.cluster.0.broker), Arc::clone(access));
    let task = Task::new("policy_cache_eviction").every(TIDY_EVERY);
    task.spawn_fn(move || {
        access.tidy(|see| {
            let look = |principal: &str| {
                see(principal);
                false
            };
            drop(broker.bearers(&look));
        });
        Next::Scheduled
    })
}

pub(super) fn spawn(service: &CertificateService, access: &Arc<AccessControl>) -> TaskHandle {
    let state = (service.clone(), Arc::clone(access));
    Task::new("certificate_usage")
        .every(EVERY)
        .spawn(state, |(service, access)| {
            Box::pin(record_batch(service, access))
        })
}

async fn record_batch(service: &CertificateService, access: &AccessControl) -> TaskResult {
    let due = access.uses().take(TOGETHER_MAX);
    if due.is_empty() {
        return Ok(Next::Scheduled);
    }
    let recorded = service.router.note_certificate_uses(&due).await;
    let replaced = recorded.inspect_err(|_| access.uses().put_back(due))?;
    for (new, old) in replaced {
        if let Err(refused) = service.retire(new, old).await {
            tracing::debug!(%refused, certificate = %old, "cannot deactivate a renewed certificate yet");
        }
    }
    Ok(Next::After(Duration::ZERO))
}
