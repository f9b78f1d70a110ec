//! A lazy timing wheel for client wake-ups.
//!
//! An entry means that something may be due. The caller checks the client and reschedules it. Each
//! client has one valid entry: scheduling an earlier time leaves a stale entry, which is skipped.

use rand::RngExt as _;

use super::clock::Micros;

/// Length of a tick. Due times are aligned to ticks, so the wheel adds no latency.
pub(super) const TICK: Micros = 1000;

/// Ticks per revolution, more than most heartbeat intervals. Later timers are checked once per
/// revolution.
const SLOTS: u64 = 1 << 15;

/// Picks a random first time within one period from `at`. The result is already tick-aligned:
/// rounding it up later could push the last occurrence out of the measurement.
pub(super) fn first_due(at: Micros, interval: Micros) -> Micros {
    at.next_multiple_of(TICK) + rand::rng().random_range(0..interval) / TICK * TICK
}

pub(super) struct Wheel {
    slots: Vec<Vec<u32>>,
    /// The tick of each client's valid entry; 0 without one.
    scheduled_ticks: Vec<u64>,
    /// The last processed tick.
    last_tick: u64,
}

impl Wheel {
    pub(super) fn new(clients: usize, now: Micros) -> Self {
        Self {
            slots: vec![Vec::new(); SLOTS as usize],
            scheduled_ticks: vec![0; clients],
            last_tick: now / TICK,
        }
    }

    /// Schedules a wake-up at `due` or earlier.
    pub(super) fn schedule(&mut self, client: u32, due: Micros) {
        let tick = due
            .div_ceil(TICK)
            .clamp(self.last_tick + 1, self.last_tick + SLOTS - 1);
        let scheduled_tick = &mut self.scheduled_ticks[client as usize];
        if *scheduled_tick == 0 || tick < *scheduled_tick {
            *scheduled_tick = tick;
            self.slots[(tick % SLOTS) as usize].push(client);
        }
    }

    /// Advances to `now` and appends the due clients.
    pub(super) fn advance(&mut self, now: Micros, due_clients: &mut Vec<u32>) {
        let target_tick = now / TICK;
        // After a long pause, visit each slot only once.
        let first_tick = (self.last_tick + 1).max(target_tick.saturating_sub(SLOTS - 1));
        for tick in first_tick..=target_tick {
            for client in self.slots[(tick % SLOTS) as usize].drain(..) {
                let scheduled_tick = &mut self.scheduled_ticks[client as usize];
                if *scheduled_tick != 0 && *scheduled_tick <= target_tick {
                    *scheduled_tick = 0;
                    due_clients.push(client);
                }
            }
        }
        self.last_tick = self.last_tick.max(target_tick);
    }

    /// Returns the time up to which the wheel has advanced.
    pub(super) const fn processed_until(&self) -> Micros {
        self.last_tick * TICK
    }

    /// Returns the next wake-up time, at most one revolution ahead.
    pub(super) fn next(&self) -> Micros {
        let ticks = self.last_tick + 1..self.last_tick + SLOTS;
        let mut occupied = ticks.filter(|tick| !self.slots[(tick % SLOTS) as usize].is_empty());
        occupied.next().unwrap_or(self.last_tick + SLOTS) * TICK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turned(wheel: &mut Wheel, now: Micros) -> Vec<u32> {
        let mut clients = Vec::new();
        wheel.advance(now, &mut clients);
        clients
    }

    #[test]
    fn a_client_wakes_once_at_its_earliest_time() {
        let mut wheel = Wheel::new(3, 5 * TICK);
        wheel.schedule(0, 9 * TICK);
        wheel.schedule(0, 7 * TICK);
        wheel.schedule(1, 8 * TICK - 1);
        assert_eq!(wheel.next(), 7 * TICK);
        assert_eq!(turned(&mut wheel, 7 * TICK - 1), [] as [u32; 0]);
        assert_eq!(turned(&mut wheel, 7 * TICK), [0]);
        assert_eq!(turned(&mut wheel, 8 * TICK), [1]);
        assert_eq!(turned(&mut wheel, 20 * TICK), [] as [u32; 0]);
    }

    #[test]
    fn every_phase_offset_yields_the_same_number_of_occurrences() {
        let (at, every) = (123_456_789, 7 * TICK);
        for _ in 0..1000 {
            let due = first_due(at, every);
            assert!(due >= at && due.is_multiple_of(TICK));
            let times = (due..at + 10 * every).step_by(every as usize).count();
            assert_eq!(times, 10);
        }
    }

    #[test]
    fn distant_and_overdue_timers_are_not_lost() {
        let mut wheel = Wheel::new(2, 0);
        wheel.schedule(0, 10 * SLOTS * TICK);
        assert!(wheel.next() < SLOTS * TICK);
        wheel.schedule(1, 3 * TICK);
        let mut clients = turned(&mut wheel, 50 * SLOTS * TICK);
        clients.sort_unstable();
        assert_eq!(clients, [0, 1]);
    }
}
