//! A timing wheel: says which clients to look at, and when.
//!
//! It is lazy. An entry means "something may be due", and who looks at the client files it again for what comes next.
//! A client has one valid entry; filing it for an earlier time leaves the old one to be passed over.

use rand::Rng as _;

use super::clock::Micros;

/// Length of a tick. What is due lies on ticks, so that waiting for one adds nothing to a latency.
pub(super) const TICK: Micros = 1000;

/// Ticks of one turn, longer than most devices wait between two heartbeats. What lies further off is looked at once a turn.
const SLOTS: u64 = 1 << 15;

/// When something first comes due that then does so each `every`, from `at` on: at any time of the first turn. It lies on a tick
/// by itself: moved to the next one it could fall out of the measurement at its end, and come due once fewer than others.
pub(super) fn first_due(at: Micros, every: Micros) -> Micros {
    at.next_multiple_of(TICK) + rand::rng().random_range(0..every) / TICK * TICK
}

pub(super) struct Wheel {
    slots: Vec<Vec<u32>>,
    /// The tick of each client's valid entry; 0 without one.
    filed: Vec<u64>,
    /// The last tick that is over.
    done: u64,
}

impl Wheel {
    /// For so many clients, turning from `now` on.
    pub(super) fn new(clients: usize, now: Micros) -> Self {
        Self {
            slots: vec![Vec::new(); SLOTS as usize],
            filed: vec![0; clients],
            done: now / TICK,
        }
    }

    /// Has a client looked at when `due` has come, or earlier.
    pub(super) fn file(&mut self, client: u32, due: Micros) {
        let tick = due
            .div_ceil(TICK)
            .clamp(self.done + 1, self.done + SLOTS - 1);
        let filed = &mut self.filed[client as usize];
        if *filed == 0 || tick < *filed {
            *filed = tick;
            self.slots[(tick % SLOTS) as usize].push(client);
        }
    }

    /// Turns to `now` and names the clients to look at.
    pub(super) fn turn(&mut self, now: Micros, clients: &mut Vec<u32>) {
        let target = now / TICK;
        // After a long pause each slot is looked at once.
        let first = (self.done + 1).max(target.saturating_sub(SLOTS - 1));
        for tick in first..=target {
            for client in self.slots[(tick % SLOTS) as usize].drain(..) {
                let filed = &mut self.filed[client as usize];
                if *filed != 0 && *filed <= target {
                    *filed = 0;
                    clients.push(client);
                }
            }
        }
        self.done = self.done.max(target);
    }

    /// How far it has turned.
    pub(super) const fn done(&self) -> Micros {
        self.done * TICK
    }

    /// When the next client wants to be looked at; at the latest after one turn.
    pub(super) fn next(&self) -> Micros {
        let ticks = self.done + 1..self.done + SLOTS;
        let mut filed = ticks.filter(|tick| !self.slots[(tick % SLOTS) as usize].is_empty());
        filed.next().unwrap_or(self.done + SLOTS) * TICK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turned(wheel: &mut Wheel, now: Micros) -> Vec<u32> {
        let mut clients = Vec::new();
        wheel.turn(now, &mut clients);
        clients
    }

    #[test]
    fn a_client_is_named_once_at_its_earliest_time() {
        let mut wheel = Wheel::new(3, 5 * TICK);
        wheel.file(0, 9 * TICK);
        wheel.file(0, 7 * TICK);
        wheel.file(1, 8 * TICK - 1);
        assert_eq!(wheel.next(), 7 * TICK);
        assert_eq!(turned(&mut wheel, 7 * TICK - 1), [] as [u32; 0]);
        assert_eq!(turned(&mut wheel, 7 * TICK), [0]);
        assert_eq!(turned(&mut wheel, 8 * TICK), [1]);
        assert_eq!(turned(&mut wheel, 20 * TICK), [] as [u32; 0]);
    }

    #[test]
    fn everything_comes_due_as_often_as_everything_else() {
        let (at, every) = (123_456_789, 7 * TICK);
        for _ in 0..1000 {
            let due = first_due(at, every);
            assert!(due >= at && due.is_multiple_of(TICK));
            let times = (due..at + 10 * every).step_by(every as usize).count();
            assert_eq!(times, 10);
        }
    }

    #[test]
    fn what_is_further_off_than_a_turn_or_overslept_is_not_forgotten() {
        let mut wheel = Wheel::new(2, 0);
        wheel.file(0, 10 * SLOTS * TICK);
        assert!(wheel.next() < SLOTS * TICK);
        wheel.file(1, 3 * TICK);
        let mut clients = turned(&mut wheel, 50 * SLOTS * TICK);
        clients.sort_unstable();
        assert_eq!(clients, [0, 1]);
    }
}
