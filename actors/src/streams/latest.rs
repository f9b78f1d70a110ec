//! The latest metric values of a shard's devices. Reports change them only in memory, and
//! [`super::checkpoint`] saves them later.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    time::Duration,
};

use umbel_core::{
    ids::{DeviceId, NodeId},
    streams::{
        Latest, LatestStates, LatestValues, Layouts, READINGS_MAX, Readings, Report, SavedValues,
        StateOutcome,
    },
    time::Timestamp,
};

use super::receipt::Receipt;
use crate::rpc::RequestId;

/// Maximum unregistered devices per shard. A client that may publish for others can invent any
/// number of IDs.
const UNREGISTERED_MAX: usize = 4_096;
/// Idle time after which an unregistered device can be evicted from a full table.
const UNREGISTERED_SILENCE: Duration = Duration::from_hours(24);
/// The most evicted IDs that a shard remembers for fleet-wide charts.
const EVICTED_MAX: usize = 4 * UNREGISTERED_MAX;
/// Minimum interval between eviction scans.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);
/// The most deleted devices that a shard remembers.
const DELETED_MAX: usize = 4_096;

/// A report with an older timestamp that arrives within this time of the last one is treated as
/// backlog. After it, the device's clock is assumed to have been set back.
const BACKLOG_WINDOW: Duration = Duration::from_mins(1);

/// The limit of unregistered devices is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

#[derive(Debug)]
struct Entry {
    values: LatestValues,
    states: Option<Box<LatestStates>>,
    /// Values up to this time came from a checkpoint or from an earlier owner.
    restored_until: Option<Timestamp>,
    /// The values have changed since their last checkpoint.
    is_unsaved: bool,
}

impl Entry {
    const fn new(values: LatestValues) -> Self {
        Self {
            values,
            states: None,
            restored_until: None,
            is_unsaved: false,
        }
    }
}

/// Latest values by device. The fleet size bounds the registered devices.
#[derive(Debug, Default)]
pub(crate) struct LatestTable {
    devices: HashMap<DeviceId, Entry>,
    /// The unsaved devices that the current pass over the table has not reached yet.
    due_devices: Vec<DeviceId>,
    /// The devices with an unsaved change of a state. They go first, because a device may never repeat it.
    urgent_devices: BTreeSet<DeviceId>,
    /// Devices whose checkpoints must be deleted.
    obsolete_checkpoints: HashSet<DeviceId>,
    /// The key of the last checkpoint that is loaded.
    pub(super) last_loaded_key: Option<Vec<u8>>,
    pub(super) is_loaded: bool,
    /// The time at which this owner last accepted reports or a handover.
    pub(super) changed_at: Timestamp,
    /// The same values by their arrival time, for the devices that send timestamps of their own.
    values_by_arrival: HashMap<DeviceId, LatestValues>,
    /// Unregistered devices and the time of their last report.
    unregistered: HashMap<DeviceId, Timestamp>,
    /// The same for devices whose values were evicted. History still has their samples.
    evicted: HashMap<DeviceId, Timestamp>,
    /// The devices that this owner has deleted. Alerts must distinguish them from unregistered
    /// devices whose values were lost.
    deleted_devices: HashSet<DeviceId>,
    swept_at: Timestamp,
    layouts: Layouts,
    /// The last batch of each gateway, and its history write.
    last_batches: BTreeMap<NodeId, (RequestId, Receipt)>,
    /// The history writes in flight that have a change of a device's states.
    state_writes: Vec<(DeviceId, Receipt)>,
}

impl LatestTable {
    /// Deduplicates batches. Each gateway has only one batch in flight. For a retry, returns the
    /// receipt of the first attempt, whose write may be pending or may have failed.
    pub(crate) fn deduplicate(
        &mut self,
        batch_id: RequestId,
        receipt: &Receipt,
    ) -> Option<Receipt> {
        if let Some((last_batch, first_receipt)) = self.last_batches.get(&batch_id.gateway)
            && last_batch.boot == batch_id.boot
            && last_batch.number >= batch_id.number
        {
            return Some(first_receipt.clone());
        }
        self.last_batches
            .insert(batch_id.gateway, (batch_id, receipt.clone()));
        None
    }

    /// Stores a report's values and returns the number of evicted metrics.
    pub(crate) fn add(&mut self, report: &Report, is_registered: bool) -> Result<usize, Full> {
        if !is_registered {
            self.admit_unregistered(&report.device, report.received_at)?;
        } else if !self.unregistered.is_empty() {
            self.unregistered.remove(&report.device);
        }

        if report.readings.is_empty() {
            return Ok(0);
        }
        if report.at != report.received_at || !self.values_by_arrival.is_empty() {
            self.record_arrival(report);
        }

        if let Some(entry) = self.devices.get_mut(&report.device) {
            entry.is_unsaved = true;
            return Ok(entry
                .values
                .add(&report.readings, report.at, &mut self.layouts));
        }
        let entry = Entry {
            is_unsaved: true,
            ..Entry::new(LatestValues::new(
                &report.readings,
                report.at,
                &mut self.layouts,
            ))
        };
        self.evicted.remove(&report.device);
        self.devices.insert(report.device.clone(), entry);
        Ok(0)
    }

    fn record_arrival(&mut self, report: &Report) {
        let Report {
            device,
            readings,
            at,
            received_at,
            ..
        } = report;

        let measured_values = self.devices.get(device).map(|entry| &entry.values);
        if *at != *received_at && !self.values_by_arrival.contains_key(device) {
            let initial_values = || LatestValues::new(readings, *received_at, &mut self.layouts);
            self.values_by_arrival.insert(
                device.clone(),
                measured_values.cloned().unwrap_or_else(initial_values),
            );
        }

        let Some(arrived_values) = self.values_by_arrival.get_mut(device) else {
            return;
        };
        let is_backlog = |(metric, _): (&str, f64)| {
            measured_values
                .and_then(|values| values.get(metric))
                .is_some_and(|existing| existing.at > *at)
                && arrived_values
                    .get(metric)
                    .is_some_and(|last| received_at.since(last.at) < BACKLOG_WINDOW)
        };
        if !readings.iter().all(is_backlog) {
            arrived_values.add(readings, *received_at, &mut self.layouts);
        }
    }

    /// The current value of a metric with its arrival time, which does not depend on the device's clock.
    ///
    /// Omits restored values. A killed owner may have had newer ones, so they could fire or resolve an alert wrongly.
    pub(crate) fn last_arrival(&self, device: &DeviceId, metric: &str) -> Option<Latest> {
        let entry = self.devices.get(device)?;
        let last = self
            .values_by_arrival
            .get(device)
            .unwrap_or(&entry.values)
            .resolve(metric)?;
        (Some(last.at) > entry.restored_until).then_some(last)
    }

    /// The devices that had no record when they last reported.
    pub(crate) fn unregistered(&self) -> impl Iterator<Item = &DeviceId> {
        self.unregistered.keys()
    }

    pub(super) fn evicted(&self) -> impl Iterator<Item = &DeviceId> {
        self.evicted.keys()
    }

    fn record_eviction(&mut self, device: &DeviceId, last_report_at: Timestamp) {
        if self.evicted.len() >= EVICTED_MAX {
            tracing::warn!(
                "a shard has too many unregistered IDs: charts need `include_deleted` for the oldest ones"
            );
            let mut oldest_first: Vec<_> = self.evicted.drain().collect();
            oldest_first.sort_unstable_by_key(|(_, at)| *at);
            self.evicted
                .extend(oldest_first.split_off(UNREGISTERED_MAX));
            self.obsolete_checkpoints
                .extend(oldest_first.into_iter().map(|(id, _)| id));
        }
        self.evicted.insert(device.clone(), last_report_at);
    }

    fn admit_unregistered(&mut self, device: &DeviceId, now: Timestamp) -> Result<(), Full> {
        if let Some(last_report_at) = self.unregistered.get_mut(device) {
            *last_report_at = now;
            return Ok(());
        }

        if self.unregistered.len() >= UNREGISTERED_MAX && now.since(self.swept_at) >= SWEEP_INTERVAL
        {
            self.swept_at = now;
            let is_silent =
                |_: &DeviceId, at: &mut Timestamp| now.since(*at) >= UNREGISTERED_SILENCE;
            let silent: Vec<_> = self.unregistered.extract_if(is_silent).collect();
            for (silent, last_report_at) in silent {
                if self.devices.remove(&silent).is_some() {
                    self.record_eviction(&silent, last_report_at);
                }
                self.values_by_arrival.remove(&silent);
                self.obsolete_checkpoints.insert(silent);
            }
        }

        if self.unregistered.len() >= UNREGISTERED_MAX {
            return Err(Full);
        }
        self.unregistered.insert(device.clone(), now);
        Ok(())
    }

    pub(crate) fn get(&self, device: &DeviceId) -> Option<&LatestValues> {
        self.devices.get(device).map(|entry| &entry.values)
    }

    /// Removes the values of a device that may continue to report.
    pub(super) fn erase(&mut self, device: &DeviceId) {
        self.devices.remove(device);
        self.evicted.remove(device);
        self.values_by_arrival.remove(device);
    }

    /// Removes a deleted device.
    pub(crate) fn forget(&mut self, device: &DeviceId) {
        let was_evicted = self.evicted.remove(device).is_some();
        if self.devices.remove(device).is_some() || was_evicted {
            self.obsolete_checkpoints.insert(device.clone());
        }
        self.values_by_arrival.remove(device);
        self.unregistered.remove(device);
        if self.deleted_devices.len() < DELETED_MAX {
            self.deleted_devices.insert(device.clone());
        }
    }

    /// Whether this owner has deleted the device. It may have been registered again since.
    pub(crate) fn was_deleted(&self, device: &DeviceId) -> bool {
        self.deleted_devices.contains(device)
    }

    /// Returns `true` if an unregistered device has neither values nor a known deletion. After too
    /// many deletions, every such device counts as deleted.
    pub(crate) fn is_lost(&self, device: &DeviceId) -> bool {
        !self.unregistered.contains_key(device)
            && self.deleted_devices.len() < DELETED_MAX
            && !self.was_deleted(device)
    }
}

/// States.
impl LatestTable {
    pub(crate) fn states(&self, device: &DeviceId) -> Option<&LatestStates> {
        self.devices.get(device)?.states.as_deref()
    }

    fn entry(&mut self, device: &DeviceId) -> &mut Entry {
        self.devices.entry(device.clone()).or_insert_with(|| {
            self.evicted.remove(device);
            Entry::new(LatestValues::new(
                &Readings::default(),
                Timestamp::default(),
                &mut self.layouts,
            ))
        })
    }

    /// Stores the states of a report that [`Self::add`] has accepted, and leaves only the changes in
    /// it. Returns the name of a state that has too many distinct values.
    pub(super) fn add_states(&mut self, report: &mut Report, receipt: &Receipt) -> Option<String> {
        let reported = &mut report.states.as_mut()?.values;
        let entry = self.entry(&report.device);
        entry.is_unsaved = true;
        let states = entry.states.get_or_insert_default();

        let mut unbounded_name = None;
        reported.retain(|(name, value)| {
            let outcome = states.add(name, value, report.at, report.received_at);
            if outcome == StateOutcome::TooManyValues {
                unbounded_name = Some(name.clone());
            }
            outcome == StateOutcome::Change
        });
        if !reported.is_empty() {
            self.urgent_devices.insert(report.device.clone());
            self.state_writes
                .push((report.device.clone(), receipt.clone()));
        }
        unbounded_name
    }

    /// Without this, the retry of a change that history has dropped would count as a repeat.
    pub(super) fn check_state_writes(&mut self) {
        self.state_writes.retain(|(device, receipt)| {
            let result = receipt.result();
            if matches!(result, Some(Err(_)))
                && let Some(entry) = self.devices.get_mut(device)
                && let Some(states) = &mut entry.states
            {
                states.mark_unrecorded();
            }
            result.is_none()
        });
    }
}

/// Checkpoints.
impl LatestTable {
    /// Merges saved values. A value that is not newer than the one in memory is ignored.
    pub(super) fn restore(
        &mut self,
        device: &DeviceId,
        saved_values: &SavedValues,
        is_unsaved: bool,
    ) {
        if saved_values.metrics.is_empty() && saved_values.states.is_none() {
            match saved_values.unregistered_at {
                Some(last_report_at) => self.record_eviction(device, last_report_at),
                None => self.discard(device.clone()),
            }
            return;
        }
        if let Some(last_report_at) = saved_values.unregistered_at
            && !self.devices.contains_key(device)
            && self.admit_unregistered(device, last_report_at).is_err()
        {
            self.record_eviction(device, last_report_at);
            return self.discard(device.clone());
        }

        // The values of a device usually have one timestamp, and then need one report.
        let timestamp_groups = saved_values
            .metrics
            .chunk_by(|previous, next| previous.1.at == next.1.at);
        for chunk in timestamp_groups.flat_map(|chunk| chunk.chunks(READINGS_MAX)) {
            let existing = self.get(device);
            let mut readings = Readings::default();
            let mut at = None;
            for (name, latest) in chunk {
                let existing = existing.and_then(|values| values.get(name));
                if existing.is_none_or(|existing| existing.at < latest.at)
                    && readings.push(name, latest.value).is_ok()
                {
                    at = Some(latest.at);
                }
            }
            let Some(at) = at else { continue };

            // A device's clock may be ahead, which must not hide its next reports from alerts.
            let restored_until = Some(at.min(saved_values.saved_at));
            if let Some(entry) = self.devices.get_mut(device) {
                entry.values.add(&readings, at, &mut self.layouts);
                entry.restored_until = entry.restored_until.max(restored_until);
            } else {
                let entry = Entry {
                    restored_until,
                    ..Entry::new(LatestValues::new(&readings, at, &mut self.layouts))
                };
                self.devices.insert(device.clone(), entry);
            }
        }

        if let Some(states) = &saved_values.states {
            self.entry(device)
                .states
                .get_or_insert_default()
                .restore(states);
        }
        if let Some(entry) = self.devices.get_mut(device) {
            entry.is_unsaved |= is_unsaved;
        }
    }

    /// Returns the checkpoint of an evicted device, which has no metrics.
    pub(super) fn evicted_row(&self, device: &DeviceId) -> Option<SavedValues> {
        self.evicted.get(device).map(|last_report_at| SavedValues {
            saved_at: *last_report_at,
            unregistered_at: Some(*last_report_at),
            ..SavedValues::default()
        })
    }

    /// Schedules the deletion of a device's checkpoint.
    pub(super) fn discard(&mut self, device: DeviceId) {
        self.obsolete_checkpoints.insert(device);
    }

    /// Takes up to `limit` devices whose checkpoints must be deleted.
    pub(super) fn take_removed(&mut self, limit: usize) -> Vec<DeviceId> {
        let removed = self.obsolete_checkpoints.extract_if(|_| true).take(limit);
        removed
            .filter(|id| !self.devices.contains_key(id))
            .collect()
    }

    /// Starts a pass over the unsaved devices, unless one is under way. Each pass reaches all of
    /// them, so a device that reports often cannot delay the others forever.
    pub(super) fn begin_pass(&mut self, must_restart: bool) {
        if must_restart || self.due_devices.is_empty() {
            let unsaved = self.devices.iter().filter(|(_, entry)| entry.is_unsaved);
            self.due_devices = unsaved.map(|(id, _)| id.clone()).collect();
        }
    }

    /// Returns the next device of the pass, and marks it as saved.
    pub(super) fn next_unsaved(&mut self, now: Timestamp) -> Option<(DeviceId, SavedValues)> {
        loop {
            let urgent_device = self.urgent_devices.pop_first();
            let device = urgent_device.or_else(|| self.due_devices.pop())?;
            let Some(entry) = self.devices.get_mut(&device) else {
                continue;
            };
            entry.is_unsaved = false;

            let metrics = entry.values.iter();
            let saved = SavedValues {
                metrics: metrics
                    .map(|(name, latest)| (name.to_owned(), latest))
                    .collect(),
                saved_at: now,
                unregistered_at: self.unregistered.get(&device).copied(),
                states: entry
                    .states
                    .as_ref()
                    .map(|states| states.iter().cloned().collect()),
                ..SavedValues::default()
            };
            return Some((device, saved));
        }
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::streams::{StateValue, States};

    use super::*;

    fn report(device: usize, at: Timestamp) -> Report {
        let mut readings = Readings::default();
        readings.push("a", 1.0).expect("a reading");
        Report {
            device: DeviceId::parse(&format!("d{device}")).expect("an id"),
            stream: "s".into(),
            at,
            received_at: at,
            readings,
            event: None,
            states: None,
            extensions: umbel_core::extensions::Extensions::NONE,
        }
    }

    #[test]
    fn freshness_follows_arrival_time_except_for_backlog() {
        let (mut table, hour) = (LatestTable::default(), Timestamp::from_millis(3_600_000));
        let seconds = |seconds| hour + Duration::from_secs(seconds);
        for (at, received_at, fresh_at) in [
            (100, 9_000, 9_000),
            (50, 9_001, 9_000),
            (101, 9_002, 9_002),
            (0, 9_062, 9_062),
        ] {
            let late = Report {
                received_at: seconds(received_at),
                ..report(1, seconds(at))
            };
            table.add(&late, true).expect("room");
            let arrived = table.last_arrival(&late.device, "a").expect("a value");
            assert_eq!(arrived.at, seconds(fresh_at));
        }
    }

    #[test]
    fn a_restored_value_replaces_no_newer_one_and_is_hidden_from_alerts() {
        let at = Timestamp::from_millis;
        let (mut old, mut new) = (LatestTable::default(), LatestTable::default());
        let mut two_readings = report(1, at(10));
        two_readings.readings.push("b", 2.0).expect("a reading");
        old.add(&two_readings, true).expect("room");
        old.begin_pass(false);
        let (device, saved) = old.next_unsaved(at(11)).expect("it has changed");
        old.begin_pass(false);
        assert!(old.next_unsaved(at(12)).is_none());

        new.add(&report(1, at(20)), true).expect("room");
        new.restore(&device, &saved, false);
        let values = new.get(&device).expect("values").iter();
        let times: Vec<_> = values.map(|(name, latest)| (name, latest.at)).collect();
        assert_eq!(times, [("a", at(20)), ("b", at(10))]);
        let visible_to_alerts = ["a", "b"].map(|name| new.last_arrival(&device, name).is_some());
        assert_eq!(visible_to_alerts, [true, false]);
    }

    #[test]
    fn unregistered_devices_are_bounded_and_evicted_when_idle() {
        let (mut table, now) = (LatestTable::default(), Timestamp::default());
        for device in 0..UNREGISTERED_MAX {
            assert_eq!(table.add(&report(device, now), false), Ok(0));
        }
        let one_more = UNREGISTERED_MAX;
        assert_eq!(table.add(&report(one_more, now), false), Err(Full));
        assert_eq!(table.add(&report(one_more + 1, now), true), Ok(0));
        let later = now + UNREGISTERED_SILENCE;
        assert_eq!(table.add(&report(0, later), false), Ok(0));
        assert_eq!(table.add(&report(one_more, later), false), Ok(0));
        assert_eq!(table.devices.len(), 3);
    }

    #[test]
    fn evicted_ids_are_bounded_and_restored_until_they_are_erased() {
        let mut table = LatestTable::default();
        let mut now = Timestamp::default();
        for device in 0..=EVICTED_MAX + UNREGISTERED_MAX {
            if device.is_multiple_of(UNREGISTERED_MAX) {
                now = Timestamp::from_millis(now.millis() + 86_400_000);
            }
            table.add(&report(device, now), false).expect("room");
        }
        assert_eq!(table.evicted().count(), EVICTED_MAX);
        assert!(table.evicted_row(&report(0, now).device).is_none());

        let device = report(EVICTED_MAX, now).device;
        let mut next = LatestTable::default();
        next.restore(&device, &table.evicted_row(&device).expect("a row"), false);
        assert!(next.evicted().eq([&device]));
        assert_eq!(next.unregistered().count(), 0);
        next.erase(&device);
        assert_eq!(next.evicted().count(), 0);
    }

    #[test]
    fn a_changed_state_is_saved_before_the_rest_of_the_pass() {
        let (mut table, now) = (LatestTable::default(), Timestamp::default());
        let report_fault = |table: &mut LatestTable, fault: &str| {
            let mut states = States::default();
            states
                .push("fault", StateValue::Text(fault.into()))
                .expect("a state");
            let mut report = Report {
                states: Some(Box::new(states)),
                ..report(0, now)
            };
            table.add_states(&mut report, &Receipt::default());
        };
        let next_device = |table: &mut LatestTable| table.next_unsaved(now).expect("a device").0;
        let faulty_device = report(0, now).device;

        report_fault(&mut table, "OK");
        assert_eq!(next_device(&mut table), faulty_device);
        for device in 1..=3 {
            table.add(&report(device, now), true).expect("room");
        }
        table.begin_pass(false);

        report_fault(&mut table, "OK");
        assert_ne!(next_device(&mut table), faulty_device);
        report_fault(&mut table, "E12");
        assert_eq!(next_device(&mut table), faulty_device);
    }
}
