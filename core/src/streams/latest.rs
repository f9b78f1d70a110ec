//! The latest value of each metric of one device.
//!
//! Optimized for a million devices of few types. Metric names are interned in [`Layouts`], and the
//! timestamp is stored once if all values share it. Ten metrics take 136 bytes.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Readings,
    report::{NAME_TERMINATOR, names, position, unwrapped_name},
};
use crate::time::Timestamp;

/// Maximum metrics per device. Beyond this, the least recently updated are evicted, because new
/// firmware may use different names.
pub const METRICS_MAX: usize = 256;

/// The latest value of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latest {
    pub value: f64,
    /// Measurement time.
    pub at: Timestamp,
}

/// Interned lists of metric names, shared between devices.
#[derive(Debug, Default)]
pub struct Layouts {
    known: BTreeSet<Arc<str>>,
    /// The size at which unused layouts are removed.
    sweep_at: usize,
}

impl Layouts {
    fn intern(&mut self, layout: &str) -> Arc<str> {
        if let Some(known) = self.known.get(layout) {
            return Arc::clone(known);
        }
        if self.known.len() >= self.sweep_at {
            self.known.retain(|known| Arc::strong_count(known) > 1);
            self.sweep_at = 2 * self.known.len() + 16;
        }
        let new = Arc::from(layout);
        self.known.insert(Arc::clone(&new));
        new
    }
}

/// The latest values of one device. Each metric keeps the value with the latest timestamp,
/// regardless of arrival order.
#[derive(Clone, Debug)]
pub struct LatestValues {
    layout: Arc<str>,
    values: Box<[f64]>,
    newest: Timestamp,
    /// Per-value timestamps. Empty if all equal `newest`.
    times: Box<[Timestamp]>,
}

impl LatestValues {
    /// Initializes the values from a device's first report.
    pub fn new(readings: &Readings, at: Timestamp, layouts: &mut Layouts) -> Self {
        Self {
            layout: layouts.intern(readings.layout()),
            values: readings.values().into(),
            newest: at,
            times: Box::default(),
        }
    }

    /// Applies the readings that are not older than the stored values. Returns the number of
    /// evicted metrics.
    pub fn add(&mut self, readings: &Readings, at: Timestamp, layouts: &mut Layouts) -> usize {
        let is_usual = *self.layout == *readings.layout() && self.values.len() == readings.len();
        if is_usual && at >= self.newest {
            self.values.copy_from_slice(readings.values());
            self.newest = at;
            self.times = Box::default();
            return 0;
        }
        let layout = Arc::clone(&self.layout);
        let mut all: Vec<_> = names(&layout).zip(self.latest()).collect();
        let before = all.len();
        merge(&mut all, readings, at);
        let gone = all.len().saturating_sub(METRICS_MAX);
        if all.len() > before {
            if gone > 0 {
                all.sort_by_key(|(_, latest)| latest.at);
                all.drain(..gone);
            }
            let names = all
                .iter()
                .flat_map(|(name, _)| name.chars().chain([NAME_TERMINATOR]));
            self.layout = layouts.intern(&names.collect::<String>());
        }
        self.newest = self.newest.max(at);
        self.values = all.iter().map(|(_, latest)| latest.value).collect();
        let times = all.iter().map(|(_, latest)| latest.at);
        self.times = if times.clone().all(|at| at == self.newest) {
            Box::default()
        } else {
            times.collect()
        };
        gone
    }

    pub fn get(&self, metric: &str) -> Option<Latest> {
        self.at(position(&self.layout, metric)?)
    }

    /// Looks up a name that a user gave. Its [unwrapped name](unwrapped_name) counts too, if that
    /// has a newer value.
    pub fn resolve(&self, metric: &str) -> Option<Latest> {
        let exact = self.get(metric);
        let unwrapped = unwrapped_name(metric).and_then(|name| self.get(&name));
        unwrapped
            .filter(|unwrapped| exact.is_none_or(|exact| exact.at < unwrapped.at))
            .or(exact)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Latest)> {
        names(&self.layout).zip(self.latest())
    }

    /// The time of the newest value.
    pub const fn newest(&self) -> Timestamp {
        self.newest
    }

    fn latest(&self) -> impl Iterator<Item = Latest> {
        (0..).map_while(|index| self.at(index))
    }

    fn at(&self, index: usize) -> Option<Latest> {
        Some(Latest {
            value: *self.values.get(index)?,
            at: self.times.get(index).copied().unwrap_or(self.newest),
        })
    }
}

fn merge<'a>(all: &mut Vec<(&'a str, Latest)>, readings: &'a Readings, at: Timestamp) {
    // Names usually arrive in the same order as before.
    let mut next = 0;
    for (name, value) in readings.iter() {
        let is_next = all.get(next).is_some_and(|(known, _)| *known == name);
        let found = is_next.then_some(next);
        let found = found.or_else(|| all.iter().position(|(known, _)| *known == name));
        next = found.map_or(next, |found| found + 1);
        match found.and_then(|found| all.get_mut(found)) {
            Some((_, known)) if known.at > at => {},
            Some((_, known)) => *known = Latest { value, at },
            None => all.push((name, Latest { value, at })),
        }
    }
}
