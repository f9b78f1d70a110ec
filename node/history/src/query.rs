//! History queries, and merging of the results of several nodes.
//!
//! These types are sent between nodes, so new variants and fields must be appended.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use umbel_core::{streams::ErasureLog, time::Timestamp};

use crate::{
    event::{Event, Kind, PresenceSnapshot},
    key::KeyRange,
    summary::Summary,
};

/// A half-open time range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRange {
    /// Inclusive start.
    pub from: Timestamp,
    /// Exclusive end.
    pub to: Timestamp,
}

impl TimeRange {
    pub(crate) const fn millis(self) -> (u64, u64) {
        (self.from.millis(), self.to.millis())
    }
}

/// A device to query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub device: String,
    /// Records received earlier are excluded, because they belong to a previous device with this
    /// name.
    pub since: Timestamp,
}

/// The devices of a presence query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Devices {
    /// An explicit list.
    Named(Vec<Target>),
    /// All devices in a key range.
    Share(KeyRange),
}

/// A history query. Empty `metrics` or `kinds` selects all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Fills [`QueryResult::samples`] and [`QueryResult::truncated_at`].
    Samples {
        devices: Vec<Target>,
        metrics: Vec<String>,
        /// Applies to the measurement time, not the arrival time.
        range: TimeRange,
        /// End of the previous page.
        after: Option<Position>,
        /// Page size. Further samples at the same position as the last one are included.
        limit: u32,
    },
    /// Fills [`QueryResult::buckets`].
    Series {
        devices: Vec<Target>,
        metrics: Vec<String>,
        /// The first bucket starts at `range.from`.
        range: TimeRange,
        /// Bucket width in milliseconds.
        step: u64,
        /// Whether each device has buckets of its own.
        by_device: bool,
    },
    /// Fills [`QueryResult::entries`].
    Timeline {
        device: Target,
        kinds: Vec<Kind>,
        /// Applies to the event time, not the arrival time.
        range: TimeRange,
        /// Event time and arrival time of the latest entry to return.
        until: Option<(Timestamp, Timestamp)>,
        limit: u32,
    },
    /// Fills [`QueryResult::first_changes`].
    FirstChanges {
        devices: Devices,
        /// Only changes after this time count.
        after: Timestamp,
    },
    /// Fills [`QueryResult::outages`] with the changes after the beginning of a range. Those after its end are in one last bucket.
    Outages {
        devices: Devices,
        /// The first bucket starts at `range.from`.
        range: TimeRange,
        /// Bucket width in milliseconds.
        step: u64,
    },
    /// Lists the devices with values, for [`QueryResult::into_devices`]. Since 0.4.
    Devices {
        range: TimeRange,
        /// The last name of the previous page.
        after: Option<String>,
        limit: u32,
    },
}

impl Query {
    /// Raises each [`Target::since`] to the cutoff of the device's erasure.
    pub fn exclude_erased(&mut self, erasures: &ErasureLog) {
        let targets = match self {
            Self::Samples { devices, .. } | Self::Series { devices, .. } => devices.as_mut_slice(),
            Self::Timeline { device, .. } => std::slice::from_mut(device),
            Self::FirstChanges { devices, .. } | Self::Outages { devices, .. } => match devices {
                Devices::Named(targets) => targets.as_mut_slice(),
                Devices::Share(_) => return,
            },
            Self::Devices { .. } => return,
        };
        for target in targets {
            target.since = target.since.max(erasures.cutoff(&target.device));
        }
    }
}

/// Sort key of a sample. All samples of one report share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Index into the query's devices.
    pub device: u32,
    /// Measurement time.
    pub at: Timestamp,
    /// Arrival time.
    pub received: Timestamp,
}

/// One raw metric value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    pub position: Position,
    pub metric: Arc<str>,
    pub value: f64,
}

/// Aggregate of one metric over one time step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    /// Index into the query's devices, or 0 if all devices are aggregated.
    pub device: u32,
    /// Start of the bucket.
    pub at: Timestamp,
    pub metric: Arc<str>,
    /// Covers at least one sample.
    pub summary: Summary,
}

/// An entry of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Event time.
    pub at: Timestamp,
    /// Arrival time at the cluster.
    pub received: Timestamp,
    pub event: Event,
}

/// The first change of a device's presence after some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstChange {
    pub at: Timestamp,
    /// Presence before the change, or `None` if the device did not exist.
    pub before: Option<PresenceSnapshot>,
    /// Whether this or a later change deleted the device. A current device with this name is then a
    /// different one.
    pub is_deleted: bool,
}

impl FirstChange {
    pub(crate) fn merge(&mut self, other: Self) {
        let is_deleted = self.is_deleted || other.is_deleted;
        // Changes in the same millisecond are ordered by the start of their previous state.
        let sort_key =
            |change: &Self| (change.at, change.before.as_ref().map(|before| before.since));
        if sort_key(&other) < sort_key(self) {
            *self = other;
        }
        self.is_deleted = is_deleted;
    }
}

/// Changes to the number of offline devices in one time step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Number of transitions to offline.
    #[serde(rename = "went")]
    pub went_offline: u64,
    /// Number of transitions from offline.
    #[serde(rename = "came")]
    pub came_back: u64,
    /// Number of devices deleted while offline.
    pub deleted: u64,
}

impl Outage {
    /// Adds the counts of other devices.
    pub const fn merge(&mut self, other: Self) {
        self.went_offline += other.went_offline;
        self.came_back += other.came_back;
        self.deleted += other.deleted;
    }
}

/// The limit that a query exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitExceeded {
    /// The result would not fit in one message. Split the query.
    Size,
    /// The query timed out.
    Time,
}

/// A query result. Each kind of query fills its own fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueryResult {
    /// Sorted by position.
    pub samples: Vec<Sample>,
    /// For samples, more may follow after this position. For buckets, this step has too many
    /// metrics and some are omitted.
    #[serde(rename = "cut")]
    pub truncated_at: Option<Position>,
    /// Sorted by device, time and metric.
    pub buckets: Vec<Bucket>,
    /// Newest first.
    pub entries: Vec<Entry>,
    /// Keyed by device name.
    pub first_changes: BTreeMap<String, FirstChange>,
    /// Keyed by bucket start.
    pub outages: BTreeMap<Timestamp, Outage>,
    /// Whether some of the requested data may be in an unreadable file.
    pub is_damaged: bool,
    /// If set, the other fields are empty or partial.
    #[serde(rename = "exceeded")]
    pub exceeded_limit: Option<LimitExceeded>,
}

impl QueryResult {
    /// Merges another node's result for the same query.
    pub fn merge(&mut self, other: Self, query: &Query) {
        self.is_damaged |= other.is_damaged;
        self.exceeded_limit = self.exceeded_limit.max(other.exceeded_limit);

        match query {
            Query::Samples { limit, .. } => {
                self.samples.extend(other.samples);
                self.truncated_at = self
                    .truncated_at
                    .into_iter()
                    .chain(other.truncated_at)
                    .min();
                self.trim_samples(*limit);
            },
            Query::Series { .. } => {
                self.buckets.extend(other.buckets);
                self.truncated_at = self.truncated_at.or(other.truncated_at);
                self.sort_buckets();
            },
            Query::Timeline { limit, .. } => {
                self.entries.extend(other.entries);
                self.trim_entries(*limit);
            },
            Query::FirstChanges { .. } => {
                for (device, change) in other.first_changes {
                    self.add_first_change(&device, change);
                }
            },
            Query::Outages { .. } => {
                for (at, outage) in other.outages {
                    self.outages.entry(at).or_default().merge(outage);
                }
            },
            Query::Devices { limit, .. } => {
                self.first_changes.extend(other.first_changes);
                while self.first_changes.len() > *limit as usize {
                    self.first_changes.pop_last();
                }
            },
        }
    }

    /// Removes the samples and entries that `other` has too. A report that Umbel retries across a
    /// switch of backends is in both. A report that the device resends has a new arrival time.
    #[must_use]
    pub fn without_copies_in(mut self, other: &Self) -> Self {
        self.samples.retain(|sample| !other.has_sample(sample));
        self.entries.retain(|entry| !other.entries.contains(entry));
        self
    }

    pub fn has_sample(&self, sample: &Sample) -> bool {
        let sort_key = |sample: &Sample| (sample.position.device, sample.position.at);
        let start_index = self
            .samples
            .partition_point(|existing| sort_key(existing) < sort_key(sample));
        let candidates = self.samples.iter().skip(start_index);
        candidates
            .take_while(|existing| sort_key(existing) == sort_key(sample))
            .any(|existing| {
                existing.metric == sample.metric
                    && existing.value.to_bits() == sample.value.to_bits()
            })
    }

    /// Adds a name to the result of [`Query::Devices`]. The names are the keys of `first_changes`,
    /// because a new field would change the wire format.
    pub fn add_device(&mut self, device: &str) {
        let placeholder = FirstChange {
            at: Timestamp::default(),
            before: None,
            is_deleted: false,
        };
        self.first_changes.insert(device.to_owned(), placeholder);
    }

    /// Returns the result of [`Query::Devices`] in name order.
    pub fn into_devices(self) -> Vec<String> {
        self.first_changes.into_keys().collect()
    }

    pub(crate) fn trim_samples(&mut self, limit: u32) {
        self.samples.sort_by_key(|sample| sample.position);
        let limit = (limit as usize).max(1);
        if let Some([last, _, ..]) = self.samples.get(limit - 1..) {
            self.truncated_at = Some(
                self.truncated_at
                    .map_or(last.position, |cutoff| cutoff.min(last.position)),
            );
        }
        if let Some(cutoff) = self.truncated_at {
            self.samples.retain(|sample| sample.position <= cutoff);
        }
    }

    pub(crate) fn sort_buckets(&mut self) {
        fn place(bucket: &Bucket) -> (u32, Timestamp, &str) {
            (bucket.device, bucket.at, &bucket.metric)
        }

        let buckets = &mut self.buckets;
        buckets.sort_by(|bucket, other| place(bucket).cmp(&place(other)));
        buckets.dedup_by(|next, previous| {
            let is_same = place(next) == place(previous);
            if is_same {
                previous.summary.merge(next.summary);
            }
            is_same
        });
    }

    pub(crate) fn trim_entries(&mut self, limit: u32) {
        let entries = &mut self.entries;
        entries.sort_by_key(|entry| Reverse((entry.at, entry.received)));
        entries.truncate(limit as usize);
    }

    pub(crate) fn add_first_change(&mut self, device: &str, change: FirstChange) {
        match self.first_changes.get_mut(device) {
            Some(existing) => existing.merge(change),
            None => drop(self.first_changes.insert(device.to_owned(), change)),
        }
    }
}
