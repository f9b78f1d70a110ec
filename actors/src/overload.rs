//! The node's current stage of load shedding, shared by everything that admits work.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use umbel_core::overload::{Load, Stage};

use crate::metrics;

/// Clones share the stage. The default sheds nothing.
#[derive(Clone, Debug, Default)]
pub struct LoadShedder(Arc<AtomicU8>);

impl LoadShedder {
    pub fn set_stage(&self, stage: Stage) {
        self.0.store(stage as u8, Ordering::Relaxed);
    }

    pub fn is_shedding(&self, load: Load) -> bool {
        self.0.load(Ordering::Relaxed) >= load.stage() as u8
    }

    /// Like [`Self::is_shedding`], and counts the rejection.
    pub fn rejects(&self, load: Load) -> bool {
        let is_shed = self.is_shedding(load);
        if is_shed {
            metrics::load_shed(load);
        }
        is_shed
    }
}
