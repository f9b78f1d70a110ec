//! Congestion window for the shadow requests of one connection.
//!
//! An app that changes ten thousand shadows sends them all at once. Whatever is read of that waits at the owners, where it
//! runs into its deadline and is asked again; whatever is not read waits in the socket, and costs nothing. So reading pauses
//! at a number of open requests that grows while they are answered quickly and shrinks while they are not. Unlike a window of
//! the whole node this keeps their order, and holds up nobody else.

use std::time::Duration;

use tokio::time::Instant;

/// More than a device with its named shadows has open.
const FIRST: u16 = 32;
const MIN: u16 = 8;
/// Half the time after which an owner is asked again, and more than two of the longest round trips between nodes.
const QUICK: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Pace {
    open: u16,
    window: u16,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self {
            open: 0,
            window: FIRST,
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.open < self.window
    }

    /// A request is on its way; since when.
    pub(super) fn begin(&mut self) -> Instant {
        self.open = self.open.saturating_add(1);
        Instant::now()
    }

    pub(super) fn end(&mut self, since: Instant) {
        if since.elapsed() >= QUICK {
            self.window = MIN.max(self.window - 1);
        } else if self.open >= self.window / 2 {
            // Who asks seldom says nothing about how much could be done.
            self.window = self.window.saturating_add(1);
        }
        self.open = self.open.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::advance;

    use super::*;

    /// Asks as much as it may of an owner that does `capacity` a second; the longest wait once that has settled.
    async fn longest_wait(pace: &mut Pace, capacity: u32) -> Duration {
        let (mut open, mut longest) = (VecDeque::new(), Duration::ZERO);
        for number in 0..20_000 {
            while pace.has_room() {
                open.push_back(pace.begin());
            }
            advance(Duration::from_secs(1) / capacity).await;
            let since = open.pop_front().expect("the window is never empty");
            pace.end(since);
            if number > 10_000 {
                longest = longest.max(since.elapsed());
            }
        }
        for since in open {
            pace.end(since);
        }
        longest
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_about_a_second_however_slow_or_quick_the_owners_are() {
        let mut pace = Pace::new();
        for capacity in [1_000, 20, 200] {
            let longest = longest_wait(&mut pace, capacity).await;
            assert!(
                (QUICK..QUICK * 3).contains(&longest),
                "{capacity}: {longest:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_one_by_one_do_not_open_the_window() {
        let mut pace = Pace::new();
        for _ in 0..100 {
            let since = pace.begin();
            pace.end(since);
        }
        assert_eq!(pace.window, FIRST);
    }
}
