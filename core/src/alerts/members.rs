//! The devices that an alert is about. Each has its own recovery threshold, and a device that joins causes a notification.
//!
//! [`TrackedDevices`] is stored and [`ReportedDevices`] travels between nodes, both since release 0.3.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{DeviceVerdict, EXAMPLES_MAX};
use crate::{
    backoff::{Backoff, Jitter},
    time::Timestamp,
};

/// Maximum devices that one alert tracks. Further devices are only counted.
pub const MEMBERS_MAX: usize = 200;
/// Maximum devices that one rule tracks. Each evaluation sends their IDs to every shard owner.
pub const TRACKED_MAX: usize = 5_000;
/// The pause between notifications about devices that join one alert.
const JOIN_NOTIFICATION_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(5),
    jitter: Jitter::None,
};

/// The reason why a device belongs to an alert. The variant order is part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertDeviceState {
    /// The device meets the condition.
    Affected,
    /// The device met the condition and has not recovered yet.
    Recovering,
    /// The device met the condition and has sent no recent value.
    NoData,
}

impl AlertDeviceState {
    pub(crate) const fn from_verdict(verdict: DeviceVerdict) -> Option<Self> {
        match verdict {
            DeviceVerdict::Affected | DeviceVerdict::AffectedByCluster => Some(Self::Affected),
            DeviceVerdict::Uncertain => Some(Self::Recovering),
            DeviceVerdict::NoData => Some(Self::NoData),
            DeviceVerdict::Healthy | DeviceVerdict::Uncounted | DeviceVerdict::MetricPending => {
                None
            },
        }
    }
}

/// The devices that the shard owners report for a probe, by group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedDevices {
    pub(super) groups: BTreeMap<String, BTreeMap<String, AlertDeviceState>>,
    /// The number of reported devices that no alert tracks yet.
    #[serde(rename = "newcomers")]
    untracked_count: usize,
}

impl ReportedDevices {
    /// Adds a device if it is tracked, or if it is affected and the limits allow. Returns whether
    /// the group can take more untracked devices.
    pub(crate) fn add(
        &mut self,
        group: &str,
        device: &str,
        state: AlertDeviceState,
        is_tracked: bool,
    ) -> bool {
        let group_size = self.groups.get(group).map_or(0, BTreeMap::len);
        let has_room = group_size < MEMBERS_MAX && self.untracked_count < TRACKED_MAX;
        if is_tracked || has_room && state == AlertDeviceState::Affected {
            self.untracked_count += usize::from(!is_tracked);
            let devices = self.groups.entry(group.to_owned()).or_default();
            devices.insert(device.to_owned(), state);
        }
        has_room
    }

    /// Merges the response of another shard owner.
    pub fn merge(&mut self, other: Self) {
        for (group, devices) in other.groups {
            self.groups.entry(group).or_default().extend(devices);
        }
    }
}

/// The tracked devices of an open alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedDevices {
    /// Maps each device to its join time, or to `None` once a notification has announced it.
    devices: BTreeMap<String, Option<Timestamp>>,
    /// The devices of the last announcement. They lead the examples.
    #[serde(rename = "newest")]
    last_announced: Vec<String>,
    /// While more devices are affected than tracked: their highest announced number.
    untracked_peak: Option<u64>,
    #[serde(rename = "announcements")]
    announcement_count: u32,
    quiet_until: Timestamp,
}

/// The result of one evaluation for the devices of an alert.
pub(super) struct DeviceObservation<'a> {
    pub(super) devices: &'a BTreeMap<String, AlertDeviceState>,
    pub(super) affected_count: u64,
    /// Whether all shards answered. Otherwise a device that is not named may still be affected.
    pub(super) is_complete: bool,
    /// Time for which a new device must stay affected. `None` before the alert's first
    /// notification, and [`Duration::MAX`] while nothing may be announced.
    pub(super) pending_period: Option<Duration>,
}

impl TrackedDevices {
    /// The initial members of an alert. A new alert has no examples yet, and an alert of release 0.2 knows only its examples.
    pub(super) fn from_examples(examples: &[String]) -> Self {
        Self {
            devices: examples.iter().map(|id| (id.clone(), None)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn devices(&self) -> impl Iterator<Item = &String> {
        self.devices.keys()
    }

    /// Applies an evaluation. Returns whether a notification about further devices is due.
    pub(super) fn update(&mut self, observation: &DeviceObservation<'_>, now: Timestamp) -> bool {
        self.devices
            .retain(|device, joined_at| match observation.devices.get(device) {
                Some(state) => joined_at.is_none() || *state == AlertDeviceState::Affected,
                None => !observation.is_complete,
            });

        // After an overflow, a device that takes a free place may have been affected all along.
        let joined_at = observation
            .pending_period
            .filter(|_| self.untracked_peak.is_none())
            .map(|_| now);
        let iter_affected = || {
            observation
                .devices
                .iter()
                .filter(|(_, state)| **state == AlertDeviceState::Affected)
        };
        for (device, _) in iter_affected() {
            if self.devices.len() < MEMBERS_MAX && !self.devices.contains_key(device) {
                self.devices.insert(device.clone(), joined_at);
            }
        }

        let tracked = iter_affected().filter(|(device, _)| self.devices.contains_key(*device));
        let has_overflow = observation.affected_count > tracked.count() as u64;
        let is_due = observation.pending_period.is_some_and(|pending_period| {
            self.announce(observation.affected_count, pending_period, now)
        });
        let peak = self
            .untracked_peak
            .filter(|_| observation.pending_period.is_some() && !is_due);
        let may_overflow = has_overflow || !observation.is_complete && peak.is_some();
        self.untracked_peak = may_overflow.then(|| peak.unwrap_or(observation.affected_count));

        self.last_announced
            .retain(|device| self.devices.contains_key(device));
        is_due
    }

    fn announce(&mut self, affected_count: u64, pending_period: Duration, now: Timestamp) -> bool {
        if now < self.quiet_until {
            return false;
        }

        let mut announced_devices = Vec::new();
        for (device, joined_at) in &mut self.devices {
            if joined_at
                .take_if(|joined_at| now.since(*joined_at) >= pending_period)
                .is_some()
            {
                announced_devices.push(device.clone());
            }
        }
        if announced_devices.is_empty()
            && (pending_period == Duration::MAX
                || self
                    .untracked_peak
                    .is_none_or(|peak| affected_count <= peak))
        {
            return false;
        }

        announced_devices.truncate(EXAMPLES_MAX);
        self.last_announced = announced_devices;
        self.quiet_until = now + JOIN_NOTIFICATION_BACKOFF.delay(self.announcement_count, 0);
        self.announcement_count = self.announcement_count.saturating_add(1);
        true
    }

    /// Puts the newest devices first in a list of examples.
    pub(super) fn prepend_newest(&self, examples: &mut Vec<String>) {
        let newest: BTreeSet<_> = self.last_announced.iter().collect();
        examples.retain(|device| !newest.contains(device));
        examples.splice(..0, self.last_announced.iter().cloned());
        examples.truncate(EXAMPLES_MAX);
    }
}
