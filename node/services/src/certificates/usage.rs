//! Has the owners note which certificates were used: a few entries of the log for all that came since the last time, instead of
//! one for each connect. What a new certificate replaces is over then.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::CertificateService;
use crate::identity::AccessControl;

/// How soon a use is known everywhere.
const EVERY: Duration = Duration::from_secs(5);
/// Certificates that are noted at once: less than a mebibyte in the log.
const TOGETHER_MAX: usize = 256;

/// How soon it is forgotten which policies certificates have that nobody is connected with.
const TIDY_EVERY: Duration = Duration::from_mins(1);

/// Forgets such certificates as long as somebody waits for it.
pub(super) async fn tidy(desk: &CertificateService, access: &AccessControl) {
    let mut ticks = interval(TIDY_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let broker = &desk.cluster.0.broker;
        access.tidy(|see| {
            let look = |principal: &str| {
                see(principal);
                false
            };
            drop(broker.bearers(&look));
        });
    }
}

/// Notes uses as long as somebody waits for it.
pub(super) async fn note_all(desk: &CertificateService, access: &AccessControl) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        loop {
            let due = access.uses().take(TOGETHER_MAX);
            if due.is_empty() {
                break;
            }
            let replaced = match desk.router.note_certificate_uses(&due).await {
                Ok(replaced) => replaced,
                Err(refused) => {
                    tracing::debug!(%refused, "cannot record certificate use; will retry");
                    access.uses().put_back(due);
                    break;
                },
            };
            for (new, old) in replaced {
                if let Err(refused) = desk.retire(new, old).await {
                    tracing::debug!(%refused, certificate = %old, "cannot deactivate a renewed certificate yet");
                }
            }
        }
    }
}
