//! Tracks the deltas, commands and job notifications that devices have missed.
//!
//! The node that loses such a message records which state it came from. When the device can receive
//! again, the node asks the shard owner to rebuild the message. A resend that is lost is recorded like
//! the original, and waits twice as long unless a part of it arrived.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use umbel_actors::Missed;
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::{ClientId, DeviceId},
    message::Message,
    topic::aws::{self, AwsTopic},
};
use umbel_storage::simulation::Bug;

pub(super) const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_secs(30),
    jitter: Jitter::None,
};
/// Poll interval for a device that is offline or has a backlog.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A device that misses more messages gets all its deltas or commands.
const MISSED_MAX: usize = 1_000;

/// Returns the device and the source of a message that the shard owner can rebuild.
pub(crate) fn resend_source(message: &Message) -> Option<(DeviceId, Missed)> {
    if message.publisher.is_some() {
        return None;
    }
    let topic = message.topic.as_str();
    if topic.ends_with("/update/delta")
        && let Some(AwsTopic::Shadow(topic)) = aws::parse(topic)
    {
        return Some((topic.device, Missed::Delta(topic.shadow)));
    }

    if let Some(rest) = topic.strip_prefix("$aws/commands/things/") {
        let (device, rest) = rest.split_once("/executions/")?;
        let (id, _) = rest
            .split_once('/')
            .filter(|(_, rest)| rest.starts_with("request"))?;
        return Some((
            DeviceId::parse(device).ok()?,
            Missed::Command(id.to_owned()),
        ));
    }

    let (device, rest) = topic.strip_prefix("$aws/things/")?.split_once('/')?;
    rest.strip_prefix("jobs/notify")?;
    Some((DeviceId::parse(device).ok()?, Missed::Jobs))
}

/// The devices that wait for a resend. Its lock is a leaf: a caller may hold any other lock.
#[derive(Default)]
pub(crate) struct Resends {
    table: Mutex<Table>,
    /// Signaled when the table gets its first entry.
    pub(super) trigger: Arc<Notify>,
}

#[derive(Default)]
struct Table {
    devices: BTreeMap<DeviceId, Entry>,
    /// Has each key of `devices` exactly once.
    schedule: BTreeSet<(Instant, DeviceId)>,
}

#[derive(Default)]
struct Entry {
    /// Empty after a resend. The entry then stays for one backoff period, to keep `attempts`.
    missed: Vec<Missed>,
    attempts: u32,
    /// The length of `missed` at the last resend.
    resent_count: usize,
}

impl Resends {
    pub(crate) fn add(&self, device: DeviceId, missed: Missed) {
        if Bug::NoResend.is_planted() {
            return;
        }
        let Table { devices, schedule } = &mut *self.table.lock();
        if devices.is_empty() {
            self.trigger.notify_one();
        }
        let entry = devices.entry(device).or_insert_with_key(|device| {
            schedule.insert((Instant::now() + BACKOFF.first, device.clone()));
            Entry::default()
        });

        let is_excess = entry.missed.len() >= MISSED_MAX && !entry.missed.contains(&missed);
        let missed = if is_excess && matches!(missed, Missed::Delta(_)) {
            Missed::AllDeltas
        } else if is_excess {
            Missed::Executions
        } else {
            missed
        };
        if !entry.missed.contains(&missed) {
            entry.missed.push(missed);
        }
    }

    /// Records a message that a session did not get, if it is addressed to that session's device.
    pub(crate) fn add_lost(&self, client: &ClientId, message: &Message) {
        if let Some((device, missed)) = resend_source(message)
            && device.as_str() == client.as_str()
        {
            self.add(device, missed);
        }
    }

    /// Returns the time of the next check, and its device.
    pub(super) fn peek(&self) -> Option<(Instant, DeviceId)> {
        self.table.lock().schedule.first().cloned()
    }

    /// Completes the check that [`Self::peek`] returned. Returns what to resend now.
    pub(super) fn take(
        &self,
        schedule_entry: &(Instant, DeviceId),
        is_ready: bool,
    ) -> Option<Vec<Missed>> {
        let Table { devices, schedule } = &mut *self.table.lock();
        let (_, device) = schedule.take(schedule_entry)?;
        let entry = devices.get_mut(&device)?;
        if entry.missed.is_empty() {
            devices.remove(&device);
            return None;
        }
        if !is_ready {
            schedule.insert((Instant::now() + RECHECK_INTERVAL, device));
            return None;
        }

        // A resend can exceed the device's queue. The rest must not back off while the device reads.
        if entry.missed.len() < entry.resent_count {
            entry.attempts = 0;
        }
        entry.resent_count = entry.missed.len();
        entry.attempts = entry.attempts.saturating_add(1);
        schedule.insert((Instant::now() + BACKOFF.delay(entry.attempts, 0), device));
        Some(std::mem::take(&mut entry.missed))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use umbel_core::{message::Qos, time::Timestamp};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lost_resends_back_off_and_a_delivered_one_frees_the_entry() {
        let resends = Resends::default();
        let mut delay_seconds = Vec::new();
        for _ in 0..7 {
            for _ in 0..3 {
                resends.add(DeviceId::parse("d").unwrap(), Missed::Executions);
            }
            let check = resends.peek().unwrap();
            delay_seconds.push((check.0 - Instant::now()).as_secs());
            tokio::time::sleep_until(check.0).await;
            assert_eq!(resends.take(&check, true), Some(vec![Missed::Executions]));
        }
        assert_eq!(delay_seconds, [1, 2, 4, 8, 16, 30, 30]);

        assert_eq!(resends.take(&resends.peek().unwrap(), true), None);
        assert_eq!(resends.peek(), None);
    }

    #[test]
    fn only_deltas_commands_and_job_notifications_are_resent() {
        for (topic, is_resent) in [
            ("$aws/things/d/shadow/name/config/update/delta", true),
            ("$aws/things/d/jobs/notify-next", true),
            ("$aws/things/d/jobs/notify-namespace-n", true),
            ("$aws/commands/things/d/executions/1/request/json", true),
            (
                "$aws/commands/things/d/executions/request/response/accepted/json",
                false,
            ),
            ("$aws/things/d/shadow/update/accepted", false),
            ("prices/update/delta", false),
        ] {
            let message = Message::from_cluster(
                topic.to_owned(),
                Bytes::new(),
                Qos::AtLeastOnce,
                Timestamp::default(),
            );
            assert_eq!(resend_source(&message).is_some(), is_resent, "{topic}");
        }
    }
}
