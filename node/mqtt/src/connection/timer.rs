//! One lazy timer per connection, for its deadlines: silence of the client, a socket that takes nothing, and the end of what
//! the client proved.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};
use umbel_core::time::Tick;

/// A deadline that moved further than this moves the timer, too. Else each heartbeat of a quiet client would be followed by a
/// second wake-up, for nothing, when its memory has left the processor's caches.
const MOVED: Duration = Duration::from_secs(1);

/// Wakes the connection at the earlier of its deadlines. Most packets of a busy client move a number and not the timer: when it
/// fires it looks at the number, and goes on sleeping if the deadline has moved.
#[derive(Debug)]
pub(super) struct Timer {
    keep_alive: Option<Duration>,
    write_stall: Duration,
    /// When the client's credentials end.
    authorized_until: Option<Tick>,
    /// Boxed so that a connection without deadlines has none, and so that the connection can be moved.
    sleep: Option<Pin<Box<Sleep>>>,
    /// When `sleep` fires.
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
        write_stall: Duration,
        authorized_until: Option<Tick>,
    ) -> Self {
        let keep_alive = Duration::from_millis(u64::from(keep_alive_secs) * 1_500);
        Self {
            keep_alive: (keep_alive_secs > 0).then_some(keep_alive),
            write_stall,
            authorized_until,
            sleep: None,
            armed_for: Tick::default(),
        }
    }

    /// Ready when a deadline has passed.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        heard: Tick,
        stalled: Option<Tick>,
    ) -> Poll<Expired> {
        let mut now = now;
        loop {
            let silent = self.keep_alive.map(|span| heard + span);
            let stuck = stalled.map(|since| since + self.write_stall);
            // A client that does not read is not asked why it is silent: its packets are not read either.
            let waits = stuck.map_or_else(
                || silent.map(|at| (at, Expired::KeepAlive)),
                |at| Some((at, Expired::WriteStall)),
            );
            let ends = self.authorized_until.map(|at| (at, Expired::Credentials));
            let first = waits.into_iter().chain(ends).min_by_key(|(at, _)| *at);
            let Some((deadline, expired)) = first else {
                return Poll::Pending;
            };
            if now >= deadline {
                return Poll::Ready(expired);
            }
            let armed_for = &mut self.armed_for;
            let sleep = match &mut self.sleep {
                Some(sleep) => {
                    if deadline < *armed_for || deadline > *armed_for + MOVED {
                        *armed_for = deadline;
                        sleep.as_mut().reset(Instant::now() + (deadline - now));
                    }
                    sleep
                },
                none => {
                    *armed_for = deadline;
                    none.insert(Box::pin(sleep(deadline - now)))
                },
            };
            if sleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            // It fired. The clock may lag behind the timer by its own grain.
            now = now.max(*armed_for);
            if now < deadline {
                *armed_for = deadline;
                sleep.as_mut().reset(Instant::now() + (deadline - now));
            }
        }
    }
}
