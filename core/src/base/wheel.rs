//! A lazy hierarchical timer wheel.
//!
//! The wheel stores only the slot of a key. The key's owner stores the real deadline, so a
//! heartbeat can move it without touching the wheel. When a slot fires, the wheel asks for the real
//! deadlines, expires the keys that are due and reinserts the others.
//!
//! Moving a deadline *later* is therefore free. Moving it *earlier* needs a new entry with a new
//! [`Generation`], which makes the old entry stale. [`TimerEntry`] does this bookkeeping and
//! inserts no entry if an earlier one suffices. The entries of a key are thus bounded by the number
//! of times that its deadline moved earlier.
//!
//! # Invariants
//! * A key never expires before its deadline. It expires by the first [`TimerWheel::advance`] that
//!   is at least [`GRANULARITY`] past it, which is within a second if the wheel advances every half
//!   second.
//! * An entry is a key plus four bytes. It is visited once per level (at most [`LEVELS`] times),
//!   and once each time its deadline has moved.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::time::Tick;

/// Resolution of the wheel.
pub const GRANULARITY: Duration = Duration::from_millis(GRANULARITY_MS);

const GRANULARITY_MS: u64 = 500;

/// Slots of one wheel, as a power of two.
const SLOT_BITS: u32 = 6;
const SLOTS: u64 = 1 << SLOT_BITS;

/// Number of levels. A slot spans a full rotation of the level below: 0.5 s, 32 s, 34 min, 36 h.
/// Deadlines beyond the top level's 97 days wait there and are reinserted.
pub const LEVELS: usize = 4;

/// Distinguishes the entries of one key; see [`TimerEntry`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u32);

/// A timer wheel of keys.
#[derive(Clone, Debug)]
pub struct TimerWheel<K> {
    /// Elapsed steps of [`GRANULARITY`]. Every entry is scheduled for a later step.
    current_step: u64,
    levels: [Level<K>; LEVELS],
    len: usize,
}

type Level<K> = [Vec<(K, Generation)>; 1 << SLOT_BITS];

/// The timer state that the owner of a key stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimerEntry {
    generation: Generation,
    /// The deadline of the current entry, or `None` without an entry.
    deadline: Option<Tick>,
}

impl<K> TimerWheel<K> {
    pub fn new(start: Tick) -> Self {
        Self {
            current_step: step_of(start),
            levels: std::array::from_fn(|_| std::array::from_fn(|_| Vec::new())),
            len: 0,
        }
    }

    /// Returns the number of entries, including stale ones.
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Schedules a key. A past deadline expires on the next advance that completes a step.
    pub fn insert(&mut self, key: K, generation: Generation, deadline: Tick) {
        // The first step that completes after the deadline.
        let step = step_of(deadline)
            .saturating_add(1)
            .max(self.current_step + 1);
        let (level, slot) = self.locate(step);
        if let Some(entries) = self
            .levels
            .get_mut(level)
            .and_then(|slots| slots.get_mut(slot))
        {
            entries.push((key, generation));
            self.len += 1;
        }
    }

    /// Advances the wheel to `now`. For each entry whose slot fires, `deadline_of` returns the
    /// key's real deadline, or `None` if the entry is stale. Due keys are passed to `on_expired`.
    pub fn advance(
        &mut self,
        now: Tick,
        mut deadline_of: impl FnMut(&K, Generation) -> Option<Tick>,
        mut on_expired: impl FnMut(K, Generation),
    ) {
        let target_step = step_of(now);
        if target_step.saturating_sub(self.current_step) > SLOTS {
            self.catch_up(now, target_step, &mut deadline_of, &mut on_expired);
            return;
        }

        while self.current_step < target_step {
            self.current_step += 1;
            for level in (0..LEVELS).rev() {
                let Some(slot) = due_slot(level, self.current_step) else {
                    continue;
                };
                let entries = self.take(level, slot);
                self.expire_or_reinsert(entries, now, &mut deadline_of, &mut on_expired);
            }
        }
    }

    /// Catches up after a long pause, such as a suspend, by visiting each entry once instead of
    /// each step.
    fn catch_up(
        &mut self,
        now: Tick,
        target_step: u64,
        deadline_of: &mut impl FnMut(&K, Generation) -> Option<Tick>,
        on_expired: &mut impl FnMut(K, Generation),
    ) {
        self.current_step = target_step;
        let levels = self.levels.iter_mut();
        let slots: Vec<_> = levels
            .flatten()
            .map(std::mem::take)
            .filter(|slot| !slot.is_empty())
            .collect();

        self.len = 0;
        for entries in slots {
            self.len += entries.len();
            self.expire_or_reinsert(entries, now, deadline_of, on_expired);
        }
    }

    fn take(&mut self, level: usize, slot: usize) -> Vec<(K, Generation)> {
        let slot = self
            .levels
            .get_mut(level)
            .and_then(|slots| slots.get_mut(slot));
        slot.map_or_default(std::mem::take)
    }

    fn expire_or_reinsert(
        &mut self,
        entries: Vec<(K, Generation)>,
        now: Tick,
        deadline_of: &mut impl FnMut(&K, Generation) -> Option<Tick>,
        on_expired: &mut impl FnMut(K, Generation),
    ) {
        self.len = self.len.saturating_sub(entries.len());
        for (key, generation) in entries {
            match deadline_of(&key, generation) {
                None => {},
                Some(due_at) if due_at <= now => on_expired(key, generation),
                Some(due_at) => self.insert(key, generation, due_at),
            }
        }
    }

    /// Returns the level and slot for a future step, using the lowest level that reaches it.
    fn locate(&self, step: u64) -> (usize, usize) {
        for level in 0..LEVELS {
            let current = step_at_level(level, self.current_step);
            let target = step_at_level(level, step);
            if target - current < SLOTS {
                return (level, slot(target));
            }
        }
        // Out of range: use the last slot of the top level.
        (
            LEVELS - 1,
            slot(step_at_level(LEVELS - 1, self.current_step) + SLOTS - 1),
        )
    }
}

impl TimerEntry {
    /// Ensures that the key is visited by its deadline. Inserts an entry unless an earlier one
    /// exists.
    pub fn arm<K>(&mut self, wheel: &mut TimerWheel<K>, key: K, deadline: Tick) {
        if self.deadline.is_some_and(|current| current <= deadline) {
            return;
        }
        self.generation = Generation(self.generation.0.wrapping_add(1));
        self.deadline = Some(deadline);
        wheel.insert(key, self.generation, deadline);
    }

    /// Implements the wheel's deadline callback. `deadline` is the key's real deadline, or `None`
    /// if it no longer has one.
    pub fn resolve_deadline(
        &mut self,
        generation: Generation,
        deadline: Option<Tick>,
        now: Tick,
    ) -> Option<Tick> {
        if generation != self.generation {
            return None;
        }
        // The wheel reinserts the entry only if it is not due.
        self.deadline = deadline.filter(|deadline| *deadline > now);
        deadline
    }
}

const fn step_of(tick: Tick) -> u64 {
    tick.millis() / GRANULARITY_MS
}

/// Converts a step to the resolution of a level.
fn step_at_level(level: usize, step: u64) -> u64 {
    u32::try_from(level)
        .ok()
        .and_then(|level| step.checked_shr(level * SLOT_BITS))
        .unwrap_or_default()
}

fn slot(level_step: u64) -> usize {
    usize::try_from(level_step % SLOTS).unwrap_or_default()
}

/// Returns the slot of a level that fires at `step`, if any.
fn due_slot(level: usize, step: u64) -> Option<usize> {
    let level_step = step_at_level(level, step);
    (step_at_level(level, step.saturating_sub(1)) != level_step).then(|| slot(level_step))
}
