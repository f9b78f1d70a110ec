//! One lazy timer per connection, for the keep-alive timeout, write stalls and credential expiry.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};
use umbel_core::time::Tick;

/// The timer is reset if its deadline moves by more than this. Otherwise every ping of an idle
/// client would cause a second, useless wake-up with cold CPU caches.
const RESET_THRESHOLD: Duration = Duration::from_secs(1);

/// Wakes the connection at its earliest deadline. Most packets only update a timestamp. When the
/// timer fires, it sleeps again if the deadline has moved.
#[derive(Debug)]
pub(super) struct Timer {
    keep_alive: Option<Duration>,
    write_stall_timeout: Duration,
    /// Expiry time of the client's credentials.
    authorized_until: Option<Tick>,
    /// Boxed so that a connection without deadlines has none, and so that the connection can be moved.
    sleep: Option<Pin<Box<Sleep>>>,
    /// The deadline of `sleep`.
    armed_for: Tick,
}

/// A deadline that passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expired {
    KeepAlive,
    WriteStall,
    Credentials,
}

impl Timer {
    /// One and a half times the keep-alive (MQTT-3.1.2-22); 0 seconds: none.
    pub(super) fn new(
        keep_alive_secs: u16,
        write_stall_timeout: Duration,
        authorized_until: Option<Tick>,
    ) -> Self {
        let keep_alive = Duration::from_millis(u64::from(keep_alive_secs) * 1_500);
        Self {
            keep_alive: (keep_alive_secs > 0).then_some(keep_alive),
            write_stall_timeout,
            authorized_until,
            sleep: None,
            armed_for: Tick::default(),
        }
    }

    pub(super) const fn set_authorized_until(&mut self, until: Option<Tick>) {
        self.authorized_until = until;
    }

    /// Ready when a deadline has passed.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        last_input_at: Tick,
        stalled_since: Option<Tick>,
    ) -> Poll<Expired> {
        let mut now = now;
        loop {
            let idle_deadline = self.keep_alive.map(|span| last_input_at + span);
            let stall_deadline = stalled_since.map(|since| since + self.write_stall_timeout);
            // The keep-alive does not apply during a write stall, because input is not read then.
            let io_deadline = stall_deadline.map_or_else(
                || idle_deadline.map(|at| (at, Expired::KeepAlive)),
                |at| Some((at, Expired::WriteStall)),
            );
            let auth_deadline = self.authorized_until.map(|at| (at, Expired::Credentials));

            let earliest = io_deadline
                .into_iter()
                .chain(auth_deadline)
                .min_by_key(|(at, _)| *at);
            let Some((deadline, expired)) = earliest else {
                return Poll::Pending;
            };
            if now >= deadline {
                return Poll::Ready(expired);
            }

            let armed_for = &mut self.armed_for;
            let sleep = match &mut self.sleep {
                Some(sleep) => {
                    if deadline < *armed_for || deadline > *armed_for + RESET_THRESHOLD {
                        *armed_for = deadline;
                        sleep.as_mut().reset(Instant::now() + (deadline - now));
                    }
                    sleep
                },
                empty_slot => {
                    *armed_for = deadline;
                    empty_slot.insert(Box::pin(sleep(deadline - now)))
                },
            };

            if sleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            // The clock may lag behind the timer by its resolution.
            now = now.max(*armed_for);
            if now < deadline {
                *armed_for = deadline;
                sleep.as_mut().reset(Instant::now() + (deadline - now));
            }
        }
    }
}
