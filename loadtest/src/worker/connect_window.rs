//! How many devices connect at once for the first time: more while the server is quick, fewer when it is not.
//!
//! A server that is asked for more than it can do spends its time on clients that have given up. Devices that lost their
//! connection come back without this: they do not know of each other.

use std::collections::VecDeque;

use super::clock::{Micros, SECOND};

/// A connect that takes longer says that there are too many.
const QUICK: Micros = SECOND;
/// What is left of the number then.
const CUT: f64 = 0.7;
/// How many begin.
const FIRST: f64 = 8.0;

pub(super) struct Pace {
    /// The most there may be; without it there is no limit at all.
    max: Option<f64>,
    /// How many there may be at the moment.
    window: f64,
    under_way: usize,
    /// When there were too many; `None` before that happened.
    cut: Option<Micros>,
    waiting: VecDeque<u32>,
}

impl Pace {
    pub(super) fn new(max: Option<u32>) -> Self {
        let max = max.map(f64::from);
        Self {
            max,
            window: max.map_or(FIRST, |max| max.min(FIRST)),
            under_way: 0,
            cut: None,
            waiting: VecDeque::new(),
        }
    }

    /// Whether one more may begin.
    pub(super) fn is_open(&self) -> bool {
        self.max.is_none() || self.under_way < self.window as usize
    }

    /// Has a client wait for its turn.
    pub(super) fn queue(&mut self, client: u32) {
        self.waiting.push_back(client);
    }

    /// The next one whose turn it is.
    pub(super) fn next(&mut self) -> Option<u32> {
        self.is_open().then(|| self.waiting.pop_front()).flatten()
    }

    /// Nobody waits any more.
    pub(super) fn close(&mut self) {
        self.waiting.clear();
    }

    pub(super) const fn began(&mut self) {
        self.under_way += 1;
    }

    /// An attempt that began at `dialed` has ended, well or not.
    pub(super) fn ended(&mut self, dialed: Micros, now: Micros, is_connected: bool) {
        self.under_way -= 1;
        let Some(max) = self.max else { return };
        if is_connected && now.saturating_sub(dialed) < QUICK {
            // Doubles with each round until the server is found to be slow, then grows by one a round.
            let more = if self.cut.is_none() {
                1.0
            } else {
                1.0 / self.window
            };
            self.window = (self.window + more).min(max);
        } else if self.cut.is_none_or(|cut| dialed > cut) {
            // Those that began before the last cut say nothing new.
            self.window = (self.window * CUT).max(1.0);
            self.cut = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects through a server that does `capacity` a second and one after the other; how many were under way at the end.
    fn settled(capacity: u64, max: u32) -> usize {
        let mut pace = Pace::new(Some(max));
        let (mut now, mut dialed) = (SECOND, VecDeque::new());
        for _ in 0..20_000 {
            while pace.is_open() {
                pace.began();
                dialed.push_back(now);
            }
            now += SECOND / capacity;
            pace.ended(dialed.pop_front().unwrap(), now, true);
        }
        dialed.len()
    }

    #[test]
    fn no_more_connect_at_once_than_the_server_does_in_a_second() {
        for capacity in [20, 200, 2000] {
            let under_way = settled(capacity, 10_000) as u64;
            let fits = capacity / 2..=capacity + 1;
            assert!(fits.contains(&under_way), "{capacity}: {under_way}");
        }
        assert!(settled(2000, 100) <= 100);
    }

    #[test]
    fn without_a_limit_nobody_waits() {
        let mut pace = Pace::new(None);
        for _ in 0..1000 {
            assert!(pace.is_open());
            pace.began();
        }
    }
}
