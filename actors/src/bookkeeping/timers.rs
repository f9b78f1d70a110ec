//! Per-shard timer wheel with one entry per device and subject.
//!
//! A flapping device reschedules its entries instead of adding new ones.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use umbel_core::{
    device::{GatewayStatus, Input, Timer},
    ids::{ClientId, SessionEpoch},
    time::Tick,
    wheel::{TimerEntry, TimerWheel},
};

/// Retry delay for an alarm that could not be delivered.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A scheduled input for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Alarm {
    /// A timer of the device state machine.
    Timer(Timer),
    /// A will was published, but committing that fact must be retried.
    WillPublished(SessionEpoch),
    /// The restart delay of a failed actor has elapsed.
    Restart,
    /// The device's heartbeat may be overdue.
    Silence,
}

impl Alarm {
    pub(crate) const fn input(self) -> Input {
        match self {
            Self::Timer(timer) => Input::Timer(timer),
            Self::WillPublished(epoch) => Input::WillPublished { epoch },
            Self::Restart => Input::Recover {
                gateway: GatewayStatus::Confirmed,
            },
            Self::Silence => Input::HeartbeatLate { seen: None },
        }
    }

    const fn subject(self) -> Subject {
        match self {
            Self::Timer(Timer::GraceExpired { .. }) => Subject::Grace,
            Self::Timer(Timer::SessionExpiry { .. }) => Subject::Expiry,
            Self::Timer(Timer::WillDue { .. }) => Subject::Will,
            Self::Timer(Timer::Forget { .. }) => Subject::Forget,
            Self::WillPublished(epoch) => Subject::WillPublished(epoch),
            Self::Restart => Subject::Restart,
            Self::Silence => Subject::Silence,
        }
    }
}

/// Alarms with the same device and subject replace each other. Alarms of older sessions are stale.
/// A connect publishes or drops pending wills, so at most one will is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Subject {
    Grace,
    Expiry,
    Will,
    Forget,
    WillPublished(SessionEpoch),
    Restart,
    Silence,
}

type Key = (ClientId, Subject);

struct Pending {
    due_at: Tick,
    alarm: Alarm,
    timer: TimerEntry,
}

/// The alarms of a shard. They are never cancelled: a stale one does no harm.
pub(crate) struct Alarms {
    wheel: TimerWheel<Key>,
    pending: HashMap<Key, Pending>,
    /// Due alarms that no call has taken yet.
    due: VecDeque<(ClientId, Alarm)>,
}

impl Alarms {
    pub(crate) fn new(now: Tick) -> Self {
        Self {
            wheel: TimerWheel::new(now),
            pending: HashMap::new(),
            due: VecDeque::new(),
        }
    }

    pub(crate) fn set(&mut self, device: ClientId, due_at: Tick, alarm: Alarm) {
        let key = (device, alarm.subject());
        let new_entry = Pending {
            due_at,
            alarm,
            timer: TimerEntry::default(),
        };
        let pending = self.pending.entry(key.clone()).or_insert(new_entry);
        pending.due_at = due_at;
        pending.alarm = alarm;
        pending.timer.arm(&mut self.wheel, key, due_at);
    }

    /// Reschedules an undelivered alarm unless a newer one has the same subject.
    pub(crate) fn set_if_absent(&mut self, device: ClientId, due_at: Tick, alarm: Alarm) {
        if !self
            .pending
            .contains_key(&(device.clone(), alarm.subject()))
        {
            self.set(device, due_at, alarm);
        }
    }

    /// Removes and returns up to `limit` due alarms, oldest first.
    pub(crate) fn take_due(&mut self, now: Tick, limit: usize) -> Vec<(ClientId, Alarm)> {
        if self.due.len() < limit {
            self.advance(now);
        }
        if self.due.len() <= limit {
            return std::mem::take(&mut self.due).into();
        }
        self.due.drain(..limit).collect()
    }

    fn advance(&mut self, now: Tick) {
        let pending = &mut self.pending;
        let mut keys = Vec::new();
        self.wheel.advance(
            now,
            |key, generation| {
                let pending = pending.get_mut(key)?;
                pending
                    .timer
                    .resolve_deadline(generation, Some(pending.due_at), now)
            },
            |key, _| keys.push(key),
        );

        for key in keys {
            if let Some(pending) = self.pending.remove(&key) {
                self.due.push_back((key.0, pending.alarm));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::time::Timestamp;

    use super::*;

    fn at(seconds: u64) -> Tick {
        Tick::from_millis(seconds * 1000)
    }

    fn expiry(epoch: u64) -> Alarm {
        Alarm::Timer(Timer::SessionExpiry {
            epoch: SessionEpoch(epoch),
            since: Timestamp::default(),
        })
    }

    #[test]
    fn a_flapping_device_keeps_only_its_last_alarm() {
        let device = ClientId::parse("a").expect("id");
        let mut alarms = Alarms::new(at(0));
        for second in 0..1000 {
            alarms.set(device.clone(), at(second + 3600), expiry(second));
            assert!(alarms.take_due(at(second), 10).is_empty());
        }
        assert_eq!((alarms.pending.len(), alarms.wheel.len()), (1, 1));
        assert!(alarms.take_due(at(999 + 3599), 10).is_empty());
        assert_eq!(alarms.take_due(at(999 + 3601), 10), [(device, expiry(999))]);
        assert_eq!(alarms.pending.len(), 0);
    }

    #[test]
    fn a_device_that_leaves_delayed_wills_behind_leaves_one_alarm() {
        let device = ClientId::parse("a").expect("id");
        let mut alarms = Alarms::new(at(0));
        for number in 0..1000 {
            let will = Alarm::Timer(Timer::WillDue {
                epoch: SessionEpoch(number),
                due: Timestamp::default(),
            });
            alarms.set(device.clone(), at(number + 604_800), will);
        }
        assert_eq!((alarms.pending.len(), alarms.wheel.len()), (1, 1));
    }

    #[test]
    fn an_alarm_moved_earlier_fires_once_and_on_time() {
        let device = ClientId::parse("a").expect("id");
        let mut alarms = Alarms::new(at(0));
        alarms.set(device.clone(), at(3600), expiry(1));
        alarms.set(device.clone(), at(5), expiry(2));
        assert_eq!(alarms.take_due(at(6), 10), [(device, expiry(2))]);
        assert!(alarms.take_due(at(4000), 10).is_empty());
    }

    #[test]
    fn an_alarm_that_is_tried_again_does_not_replace_a_newer_one() {
        let device = ClientId::parse("a").expect("id");
        let mut alarms = Alarms::new(at(0));
        alarms.set(device.clone(), at(5), expiry(2));
        alarms.set_if_absent(device.clone(), at(1), expiry(1));
        assert_eq!(alarms.take_due(at(10), 10), [(device.clone(), expiry(2))]);
        alarms.set_if_absent(device.clone(), at(11), expiry(1));
        assert_eq!(alarms.take_due(at(12), 10), [(device, expiry(1))]);
    }
}
