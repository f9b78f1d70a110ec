//! What can be asked of a history, and how the answers of several nodes become one.
//!
//! These values travel between nodes, so a variant or field is only ever added at the end.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use umbel_core::time::Timestamp;

use crate::{
    event::{Event, Kind, Standing},
    key::KeyRange,
    summary::Summary,
};

/// From one time up to another, which is not included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeRange {
    /// The first moment.
    pub from: Timestamp,
    /// The moment after the last.
    pub to: Timestamp,
}

impl TimeRange {
    pub(crate) const fn millis(self) -> (u64, u64) {
        (self.from.millis(), self.to.millis())
    }
}

/// A device that is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its name.
    pub device: String,
    /// What was received earlier is left out: it is of an earlier device of this name.
    pub since: Timestamp,
}

/// Whose presence is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Devices {
    /// Of these.
    Named(Vec<Target>),
    /// Of a share of all, or of all.
    Share(KeyRange),
}

/// A question. No `metrics`, or no `kinds`, means all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Fills [`Answer::samples`] and [`Answer::cut`].
    Samples {
        /// Of whom.
        devices: Vec<Target>,
        /// Which.
        metrics: Vec<String>,
        /// By their own times.
        range: TimeRange,
        /// Where the page before ended.
        after: Option<Position>,
        /// The page ends with the position of this sample.
        limit: u32,
    },
    /// Fills [`Answer::buckets`].
    Series {
        /// Of whom.
        devices: Vec<Target>,
        /// Which.
        metrics: Vec<String>,
        /// The first bucket begins with it.
        range: TimeRange,
        /// Milliseconds of a bucket.
        step: u64,
        /// Whether each device has buckets of its own.
        by_device: bool,
    },
    /// Fills [`Answer::entries`].
    Timeline {
        /// Of whom.
        device: Target,
        /// Which.
        kinds: Vec<Kind>,
        /// By their own times.
        range: TimeRange,
        /// Time and time of arrival of the latest that is wanted.
        until: Option<(Timestamp, Timestamp)>,
        /// How many.
        limit: u32,
    },
    /// Fills [`Answer::first_changes`].
    FirstChanges {
        /// Of whom.
        devices: Devices,
        /// Changes later than this.
        after: Timestamp,
    },
    /// Fills [`Answer::outages`] with the changes after the beginning of a range. Those after its end are in one last bucket.
    Outages {
        /// Of whom.
        devices: Devices,
        /// The first bucket begins with it.
        range: TimeRange,
        /// Milliseconds of a bucket.
        step: u64,
    },
}

/// The place of a sample in the order of all. Samples of one report share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Which of the devices of the query.
    pub device: u32,
    /// When it was measured.
    pub at: Timestamp,
    /// When it came.
    pub received: Timestamp,
}

/// One value, as it was sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Whose, and of when.
    pub position: Position,
    /// Of what.
    pub metric: Arc<str>,
    /// The value.
    pub value: f64,
}

/// The samples of one metric in one step of time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bucket {
    /// Which of the devices of the query; 0 for all together.
    pub device: u32,
    /// Its beginning.
    pub at: Timestamp,
    /// Of what.
    pub metric: Arc<str>,
    /// Of at least one sample.
    pub summary: Summary,
}

/// An entry of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// When it happened.
    pub at: Timestamp,
    /// When the cluster learned of it.
    pub received: Timestamp,
    /// What.
    pub event: Event,
}

/// The first change of a device's presence after some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstChange {
    /// When.
    pub at: Timestamp,
    /// How it was until then; `None` if the device did not exist.
    pub before: Option<Standing>,
    /// Whether this change or a later one deleted it: a device of this name is another one now.
    pub is_deleted: bool,
}

impl FirstChange {
    pub(crate) fn merge(&mut self, other: Self) {
        let is_deleted = self.is_deleted || other.is_deleted;
        // Of two in one millisecond the first has the earlier state before it.
        let order = |one: &Self| (one.at, one.before.as_ref().map(|before| before.since));
        if order(&other) < order(self) {
            *self = other;
        }
        self.is_deleted = is_deleted;
    }
}

/// How the number of devices that are offline changed in one step of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Times that a device went offline.
    pub went: u64,
    /// Times that one came back.
    pub came: u64,
    /// Those that were deleted while they were offline.
    pub deleted: u64,
}

impl Outage {
    /// Takes in the changes of other devices.
    pub const fn merge(&mut self, other: Self) {
        self.went += other.went;
        self.came += other.came;
        self.deleted += other.deleted;
    }
}

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Exceeded {
    /// It would be too large for a message: ask for a part.
    Size,
    /// It took too long.
    Time,
}

/// An answer. Each query fills its own part.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// In the order of their positions.
    pub samples: Vec<Sample>,
    /// More samples may follow after this position. Of buckets: this step has too many metrics, and some are left out.
    pub cut: Option<Position>,
    /// In the order of device, time and metric.
    pub buckets: Vec<Bucket>,
    /// The latest first.
    pub entries: Vec<Entry>,
    /// By device.
    pub first_changes: BTreeMap<String, FirstChange>,
    /// By the beginning of their bucket.
    pub outages: BTreeMap<Timestamp, Outage>,
    /// Some of what was asked for may lie in a file that cannot be read.
    pub is_damaged: bool,
    /// If so, all else is empty or partial.
    pub exceeded: Option<Exceeded>,
}

impl Answer {
    /// Takes in the answer of another node to the same query.
    pub fn merge(&mut self, other: Self, query: &Query) {
        self.is_damaged |= other.is_damaged;
        self.exceeded = self.exceeded.max(other.exceeded);
        match query {
            Query::Samples { limit, .. } => {
                self.samples.extend(other.samples);
                self.cut = self.cut.into_iter().chain(other.cut).min();
                self.trim_samples(*limit);
            },
            Query::Series { .. } => {
                self.buckets.extend(other.buckets);
                self.cut = self.cut.or(other.cut);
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
        }
    }

    pub(crate) fn trim_samples(&mut self, limit: u32) {
        self.samples.sort_by_key(|sample| sample.position);
        let limit = (limit as usize).max(1);
        if let Some([last, _, ..]) = self.samples.get(limit - 1..) {
            self.cut = Some(self.cut.map_or(last.position, |cut| cut.min(last.position)));
        }
        if let Some(cut) = self.cut {
            self.samples.retain(|sample| sample.position <= cut);
        }
    }

    pub(crate) fn sort_buckets(&mut self) {
        fn place(bucket: &Bucket) -> (u32, Timestamp, &str) {
            (bucket.device, bucket.at, &bucket.metric)
        }
        let buckets = &mut self.buckets;
        buckets.sort_by(|one, other| place(one).cmp(&place(other)));
        buckets.dedup_by(|next, kept| {
            let is_same = place(next) == place(kept);
            if is_same {
                kept.summary.merge(next.summary);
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
            Some(known) => known.merge(change),
            None => drop(self.first_changes.insert(device.to_owned(), change)),
        }
    }
}
