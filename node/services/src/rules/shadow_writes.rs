//! Sends the shadow requests that rules make from logged changes, at least once.
//!
//! A device gets one request at a time, so a retry cannot overwrite a later result of this node.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::ClientId,
    message::Message,
    streams::{Provenance, Publisher},
    topic::aws::{self, AwsTopic},
};

use super::{
    RuleEngine,
    action::{Failed, REPUBLISH, STOPPING, Started, failure, reject},
    backlog::Ticket,
};

const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    max: Duration::from_secs(5),
    jitter: Jitter::None,
};

impl RuleEngine {
    /// Like [`Self::publish`], but retries a shadow request.
    pub(super) fn publish_logged(
        &self,
        message: Message,
        publisher: &Publisher<'_>,
        provenance: &Provenance,
    ) -> Result<Started, String> {
        let Some(device) = target_device(&message.topic) else {
            return self.publish(message, publisher, provenance);
        };
        let engine = self.weak_self.upgrade().ok_or(STOPPING)?;
        let topic = message.topic.clone();
        let ticket = self
            .shadow_writes
            .enqueue(Some(device), topic.len() + message.payload.len(), true)
            .ok_or_else(|| format!("too many results wait for `{topic}`"))?;

        let publisher = publisher.clone().into_owned();
        let provenance = provenance.clone();
        let attempt = move || {
            let started = engine.publish(message.clone(), &publisher, &provenance);
            started.unwrap_or_else(|error| reject(REPUBLISH, &message.topic, error))
        };
        // A run awaits its actions one by one, but the ticket must not wait for the others.
        let task = AbortOnDropHandle::new(tokio::spawn(send_in_turn(ticket, attempt)));
        Ok(Box::pin(async move {
            match task.await {
                Ok(result) => result,
                Err(error) => Err((failure(REPUBLISH, &topic, error.to_string()), None)),
            }
        }))
    }
}

fn target_device(topic: &str) -> Option<ClientId> {
    let AwsTopic::Shadow(topic) = aws::parse(topic)? else {
        return None;
    };
    topic.request()?;
    Some(topic.device.into())
}

async fn send_in_turn(ticket: Ticket, mut attempt: impl FnMut() -> Started) -> Result<(), Failed> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    ticket.wait_for_turn().await;

    let mut failures = 0;
    loop {
        match attempt().await {
            // A failure with its own retry concerns a subscriber, and the shadow has the request.
            Err((_, Some(settled))) if !settled.has_retry() && Instant::now() < deadline => {},
            result => return result,
        }
        sleep(BACKOFF.delay(failures, 0)).await;
        failures += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, sync::Arc};

    use parking_lot::Mutex;
    use umbel_mqtt::broker::Settled;

    use super::*;
    use crate::rules::backlog::Backlog;

    #[tokio::test(start_paused = true)]
    async fn a_failed_request_is_retried_before_the_next_one_of_its_device() {
        let backlog = Arc::<Backlog>::default();
        let applied = &Mutex::new(Vec::new());
        let send = |device: &str, value: u8, mut failures: u8| {
            let device = target_device(&format!("$aws/things/{device}/shadow/update"));
            let ticket = backlog.enqueue(device, 1, true).unwrap();
            send_in_turn(ticket, move || -> Started {
                if failures == 0 {
                    applied.lock().push(value);
                    return Box::pin(ready(Ok(())));
                }
                failures -= 1;
                let error = failure(REPUBLISH, "", String::new());
                Box::pin(ready(Err((error, Some(Settled::FAILED)))))
            })
        };

        let _results = tokio::join!(send("a", 1, 3), send("a", 2, 0), send("b", 3, 0));
        assert_eq!(*applied.lock(), [3, 1, 2]);
    }
}
