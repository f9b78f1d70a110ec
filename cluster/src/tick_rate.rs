//! How often this node looks at its groups: often while the leadership of one changes, seldom while nothing happens.
//!
//! What ends a leadership is heard of at once: votes, and links that break. So looks are needed only for what happens
//! in silence, and idle nodes leave the processor alone.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// For so long after something changed more of it is to come: an election, its first entry, a second candidate.
const AFTER: Duration = Duration::from_secs(3);

/// Until when looks are frequent.
#[derive(Debug)]
pub(crate) struct Attention(watch::Sender<Instant>);

impl Attention {
    /// A node that starts has everything before it.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(Instant::now() + AFTER))
    }

    /// Something changes: whoever waits looks now.
    pub(crate) fn raise(&self) {
        self.0.send_replace(Instant::now() + AFTER);
    }

    /// For one who looks at these distances.
    pub(crate) fn follow(&self, alert: Duration, calm: Duration) -> Looks {
        Looks {
            until: self.0.subscribe(),
            last: Instant::now(),
            alert,
            calm: calm.max(alert),
        }
    }
}

/// When somebody looks.
pub(crate) struct Looks {
    until: watch::Receiver<Instant>,
    last: Instant,
    alert: Duration,
    calm: Duration,
}

impl Looks {
    /// Waits for the next look, and says when it was due.
    pub(crate) async fn next(&mut self) -> Instant {
        let soon = self.last + self.alert;
        if *self.until.borrow_and_update() <= self.last {
            let late = self.last + self.calm;
            tokio::select! {
                () = sleep_until(late) => {
                    self.last = Instant::now();
                    return late;
                },
                // An error means that nobody raises anything any more.
                changed = self.until.changed() => if changed.is_err() { sleep_until(late).await },
            }
        }
        let due = soon.max(Instant::now());
        sleep_until(due).await;
        self.last = Instant::now();
        due
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ALERT: Duration = Duration::from_millis(20);
    const CALM: Duration = Duration::from_millis(150);

    #[tokio::test(start_paused = true)]
    async fn looks_are_seldom_in_peace_and_at_once_when_something_changes() {
        let attention = Attention::new();
        let mut looks = attention.follow(ALERT, CALM);
        let start = Instant::now();
        looks.next().await;
        assert_eq!(start.elapsed(), ALERT, "a start is watched closely");
        advance(AFTER).await;
        looks.next().await;
        let calm = Instant::now();
        looks.next().await;
        assert_eq!(calm.elapsed(), CALM);

        let changed = async {
            tokio::time::sleep(CALM / 2).await;
            attention.raise();
        };
        let since = Instant::now();
        tokio::join!(looks.next(), changed);
        assert_eq!(since.elapsed(), CALM / 2, "nobody waits for the next look");
        let since = Instant::now();
        looks.next().await;
        assert_eq!(since.elapsed(), ALERT);
    }
}
