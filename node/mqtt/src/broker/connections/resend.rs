//! The task that requests the [resends](crate::broker::resend) that are due, at a limited rate.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};
use umbel_actors::tasks::{Next, Task};
use umbel_core::ids::ClientId;

use super::Connections;
use crate::broker::resend::BACKOFF;

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Limits a node to 1,280 devices per second.
const RESENDS_PER_ROUND_MAX: usize = 128;
/// Limits the work for devices that are not ready.
const CHECKS_PER_ROUND_MAX: usize = 2_048;
/// Leaves room for other shards while the requests to one shard time out.
const IN_FLIGHT_MAX: usize = 2_048;

impl Connections {
    pub(crate) fn start_resends(&self) {
        let connections = Weak::clone(&self.weak_self);
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        Task::new("mqtt_resend")
            .on(Arc::clone(&self.common.resends.trigger))
            .spawn_fn(move || {
                connections.upgrade().map_or(Next::Stop, |connections| {
                    connections.request_resends(&permits)
                })
            })
            .detach();
    }

    fn request_resends(&self, permits: &Arc<Semaphore>) -> Next {
        let mut resend_count = 0;
        for _ in 0..CHECKS_PER_ROUND_MAX {
            let Some(next_entry) = self.common.resends.peek() else {
                return Next::Scheduled;
            };
            let (due_at, device) = next_entry.clone();
            if due_at > Instant::now() {
                // A device that is added meanwhile is due after the first delay.
                return Next::After((due_at - Instant::now()).clamp(ROUND_INTERVAL, BACKOFF.first));
            }
            if resend_count == RESENDS_PER_ROUND_MAX {
                break;
            }
            let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
                break;
            };

            let is_ready = self.can_receive(&device.clone().into());
            if let Some(missed) = self.common.resends.take(&next_entry, is_ready)
                && let Some(fleet) = self.common.fleet()
                && let Some(request) = fleet.resend(device.clone(), missed.clone())
            {
                resend_count += 1;
                let common = Arc::clone(&self.common);
                tokio::spawn(async move {
                    if let Err(error) = request.await {
                        tracing::debug!(%device, %error, "cannot request a resend yet");
                        for item in missed {
                            common.resends.add(device.clone(), item);
                        }
                    }
                    drop(permit);
                });
            }
        }
        Next::After(ROUND_INTERVAL)
    }

    /// Checks the parts of the session that are on this node. Another node records its own losses.
    fn can_receive(&self, client: &ClientId) -> bool {
        let mailboxes = [
            self.sessions.durable.get(client),
            self.connected.get(client),
        ];
        mailboxes.iter().flatten().all(|mailbox| {
            let mut state = mailbox.lock();
            let queue = state.outbound_if_any();
            mailbox.is_connected()
                && queue.is_none_or(|queue| queue.is_half_empty(&self.common.queue_limits))
        })
    }
}
