//! In-memory configuration state: the plan, the devices to reconcile, and per-shard progress.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use umbel_core::{
    catalog::Resources,
    configurations::{ConfigDelivery, ConfigPlan},
    ids::{ClientId, Term},
};

use crate::model::ConfigurationProgress;

/// Maximum number of dirty devices. An overflow triggers a full scan.
const DIRTY_DEVICES_MAX: usize = 50_000;

/// The configuration plan and the dirty devices.
pub(crate) struct Configurations {
    plan: Mutex<Arc<ConfigPlan>>,
    update_lock: Mutex<()>,
    dirty_devices: Mutex<BTreeSet<ClientId>>,
    /// Number of extra scans, after an overflow of the dirty set or a changed contract.
    rescan_count: AtomicU64,
    pub(super) wakeup: Arc<Notify>,
}

/// Identifies a full scan: term, plan number and number of extra scans.
pub(crate) type ScanRound = (Term, u64, u64);

impl Configurations {
    pub(crate) fn new(delivery: &ConfigDelivery) -> Self {
        Self {
            plan: Mutex::new(Arc::new(ConfigPlan::new(delivery.clone()))),
            update_lock: Mutex::default(),
            dirty_devices: Mutex::default(),
            rescan_count: AtomicU64::new(0),
            wakeup: Arc::default(),
        }
    }

    pub(crate) fn plan(&self) -> Arc<ConfigPlan> {
        Arc::clone(&self.plan.lock())
    }

    /// Updates the plan from `read_resources`. Calls are serialized, so an older plan never overwrites a
    /// newer one.
    pub(crate) fn update_plan(&self, read_resources: impl FnOnce() -> Resources) {
        let _guard = self.update_lock.lock();
        if let Some(next_plan) = self.plan().updated(&read_resources()) {
            *self.plan.lock() = Arc::new(next_plan);
            self.wakeup.notify_one();
        }
    }

    /// Starts a new scan of all devices.
    pub(crate) fn rescan(&self) {
        self.rescan_count.fetch_add(1, Ordering::AcqRel);
        self.wakeup.notify_one();
    }

    /// The scan round that this term requires.
    pub(crate) fn scan_round(&self, term: Term) -> ScanRound {
        let rescans = self.rescan_count.load(Ordering::Acquire);
        (term, self.plan().generation(), rescans)
    }

    /// Marks a device dirty after a change to its record or shadow, and wakes the reconciler.
    pub(crate) fn on_device_changed(&self, device: &ClientId) {
        if !self.plan().is_empty() {
            self.mark_dirty(device);
            self.wakeup.notify_one();
        }
    }

    /// Marks a device dirty for the next pass.
    pub(crate) fn mark_dirty(&self, device: &ClientId) {
        let mut dirty = self.dirty_devices.lock();
        if dirty.len() < DIRTY_DEVICES_MAX {
            dirty.insert(device.clone());
        } else if !dirty.contains(device) {
            self.rescan_count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Takes the dirty devices.
    pub(crate) fn take_due(&self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.dirty_devices.lock())
    }
}

/// A device's configuration sync state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SyncState {
    /// No configuration applies, or the device has not been checked.
    #[default]
    None,
    /// The device reports the desired configuration.
    InSync,
    /// The device has not reported the desired configuration yet.
    Pending,
    /// Another writer uses the configuration shadow.
    Unmanaged,
    /// The configuration cannot be applied to this device.
    Incompatible,
}

impl SyncState {
    const ALL: [Self; 5] = [
        Self::None,
        Self::InSync,
        Self::Pending,
        Self::Unmanaged,
        Self::Incompatible,
    ];
}

/// A device's sync state in one byte.
#[derive(Debug, Default)]
pub(crate) struct AtomicSyncState(AtomicU8);

impl AtomicSyncState {
    pub(crate) fn sync_state(&self) -> SyncState {
        let index = usize::from(self.0.load(Ordering::Acquire));
        SyncState::ALL.get(index).copied().unwrap_or_default()
    }
}

/// Device counts of a shard by sync state, maintained incrementally.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    device_counts: [AtomicI64; SyncState::ALL.len()],
    last_scan: Mutex<Option<ScanRound>>,
}

impl Tally {
    /// Sets a device's state and updates the counts.
    pub(crate) fn set_state(&self, cell: &AtomicSyncState, state: SyncState) {
        let states = || (0_u8..).zip(SyncState::ALL);
        let state_index = states().find(|(_, candidate)| *candidate == state);
        let state_index = state_index.map_or(0, |(state_index, _)| state_index);
        let previous_index = cell.0.swap(state_index, Ordering::AcqRel);
        if previous_index != state_index {
            for (index, delta) in [(previous_index, -1), (state_index, 1)] {
                if let Some(device_count) = self.device_counts.get(usize::from(index)) {
                    device_count.fetch_add(delta, Ordering::Relaxed);
                }
            }
        }
    }

    /// The last completed scan round.
    pub(super) fn last_scan(&self) -> Option<ScanRound> {
        *self.last_scan.lock()
    }

    /// Invalidates the last scan.
    pub(crate) fn forget(&self) {
        *self.last_scan.lock() = None;
    }

    /// Records a completed scan.
    pub(super) fn set_last_scan(&self, round: ScanRound) {
        *self.last_scan.lock() = Some(round);
    }

    /// Returns the counts, and whether the scan for `round` is still pending.
    pub(crate) fn progress(&self, round: ScanRound) -> ConfigurationProgress {
        let count_in_state = |state: SyncState| {
            let mut counters = SyncState::ALL.iter().zip(&self.device_counts);
            let entry = counters.find(|(candidate, _)| **candidate == state);
            let device_count =
                entry.map_or(0, |(_, device_count)| device_count.load(Ordering::Relaxed));
            u64::try_from(device_count).unwrap_or_default()
        };

        ConfigurationProgress {
            in_sync: count_in_state(SyncState::InSync),
            pending: count_in_state(SyncState::Pending),
            unmanaged: count_in_state(SyncState::Unmanaged),
            incompatible: count_in_state(SyncState::Incompatible),
            unscanned_shards: u32::from(self.last_scan() != Some(round)),
            stuck: Vec::new(),
        }
    }
}
