//! The latest value of each metric of one device.
//!
//! A fleet has a million of these, and few kinds of devices: the names stand once, in [`Layouts`], and as long as all values
//! of a device have one time, that is kept once, too. Ten metrics cost 136 bytes.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    Readings,
    report::{END, names, position},
};
use crate::time::Timestamp;

/// Most metrics of a device. Beyond, those go that were not heard of for longest: new firmware may bring other names.
pub const METRICS_MAX: usize = 256;

/// The latest value of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latest {
    /// The value.
    pub value: f64,
    /// When it was measured.
    pub at: Timestamp,
}

/// Lists of names, shared by the devices that have them.
#[derive(Debug, Default)]
pub struct Layouts {
    known: BTreeSet<Arc<str>>,
    /// With so many, those go that no device has any more.
    sweep_at: usize,
}

impl Layouts {
    fn shared(&mut self, layout: &str) -> Arc<str> {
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

/// See the module. Whatever the order in which reports are added, each metric has the value with the latest time.
#[derive(Clone, Debug)]
pub struct LatestValues {
    layout: Arc<str>,
    values: Box<[f64]>,
    newest: Timestamp,
    /// Of each value; empty if all are of the newest time.
    times: Box<[Timestamp]>,
}

impl LatestValues {
    /// Those of a device's first report.
    pub fn new(readings: &Readings, at: Timestamp, layouts: &mut Layouts) -> Self {
        Self {
            layout: layouts.shared(readings.layout()),
            values: readings.values().into(),
            newest: at,
            times: Box::default(),
        }
    }

    /// Takes the values that are not older than what is known, and says how many metrics had to go for them.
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
            let names = all.iter().flat_map(|(name, _)| name.chars().chain([END]));
            self.layout = layouts.shared(&names.collect::<String>());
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

    /// One metric.
    pub fn get(&self, metric: &str) -> Option<Latest> {
        self.at(position(&self.layout, metric)?)
    }

    /// All metrics.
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
    // Names mostly come in the order in which they came before.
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
