//! Client counts by kind and presence, maintained incrementally.

use std::sync::atomic::{AtomicI64, Ordering};

use metrics::gauge;
use umbel_core::device::Presence;

use crate::metrics::CLIENTS;

/// A client's bucket: whether it is a device, and its presence.
pub(crate) type CensusBucket = (bool, Presence);

const PRESENCES: [Presence; 4] = [
    Presence::Never,
    Presence::Online,
    Presence::Stale,
    Presence::Offline,
];

/// The running totals.
#[derive(Debug, Default)]
pub(crate) struct PresenceTotals {
    devices: [AtomicI64; 4],
    apps: [AtomicI64; 4],
}

impl PresenceTotals {
    /// Moves a client between buckets. `None` means not counted.
    pub(crate) fn record_transition(&self, from: Option<CensusBucket>, to: Option<CensusBucket>) {
        if from == to {
            return;
        }
        for (bucket, delta) in [(from, -1), (to, 1)] {
            if let Some(total) = bucket.and_then(|bucket| self.total(bucket)) {
                total.fetch_add(delta, Ordering::Relaxed);
            }
        }
    }

    /// Number of devices with this presence.
    #[cfg(test)]
    pub(crate) fn devices(&self, presence: Presence) -> usize {
        let total = self.total((true, presence));
        let total = total.map_or(0, |total| total.load(Ordering::Relaxed));
        usize::try_from(total).unwrap_or(0)
    }

    /// Exports the totals as metrics.
    pub(crate) fn publish(&self) {
        for (kind, totals) in [("device", &self.devices), ("app", &self.apps)] {
            for (presence, total) in PRESENCES.into_iter().zip(totals) {
                let client_count = u32::try_from(total.load(Ordering::Relaxed)).unwrap_or_default();
                gauge!(CLIENTS, "kind" => kind, "presence" => presence.as_str())
                    .set(f64::from(client_count));
            }
        }
    }

    fn total(&self, (is_device, presence): CensusBucket) -> Option<&AtomicI64> {
        let totals = if is_device { &self.devices } else { &self.apps };
        PRESENCES
            .iter()
            .position(|other| *other == presence)
            .and_then(|index| totals.get(index))
    }
}
