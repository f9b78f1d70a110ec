//! An actor's cache of its record and shadows.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    device::DeviceRecord,
    ids::Term,
    shadow::{Shadow, ShadowKind},
};
use umbel_storage::simulation::Bug;

use super::shadow_quota::NamedShadows;
use crate::{
    model::Refused,
    shard::{Shard, slot::Slot},
};

/// Committed state, cached for one term.
#[derive(Default)]
pub(crate) struct DeviceCache {
    term: Option<Term>,
    pub(super) record: CachedRecord,
    pub(super) shadows: BTreeMap<ShadowKind, Shadow>,
    /// `None` until a request creates a named shadow.
    pub(super) named_shadows: Option<NamedShadows>,
    /// A shadow whose history waits for no report. A value that oscillates around its desired value
    /// then causes no reads.
    pub(super) settled_history: Option<ShadowKind>,
}

#[derive(Default)]
pub(super) enum CachedRecord {
    #[default]
    NotYet,
    Missing,
    Record(Arc<DeviceRecord>),
}

impl DeviceCache {
    /// Returns `true` if sleeping would mean reloading a document.
    pub(crate) fn is_hot(&self) -> bool {
        !self.shadows.is_empty() || self.named_shadows.is_some()
    }

    /// Clears the cache if the term has changed.
    pub(super) fn enter_term(&mut self, term: Term) {
        if self.term != Some(term) && !Bug::StaleCache.is_planted() {
            *self = Self {
                term: Some(term),
                ..Self::default()
            };
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn record(&self) -> Option<&DeviceRecord> {
        match &self.record {
            CachedRecord::Record(record) => Some(record),
            CachedRecord::NotYet | CachedRecord::Missing => None,
        }
    }

    pub(super) fn load_record(&mut self, shard: &Shard, slot: &Slot) -> Result<(), Refused> {
        if matches!(self.record, CachedRecord::NotYet) {
            self.record = match shard.load_device(slot.id())? {
                Some(record) => CachedRecord::Record(record),
                None => CachedRecord::Missing,
            };
        }
        Ok(())
    }

    pub(super) fn load_shadow(
        &mut self,
        shard: &Shard,
        slot: &Slot,
        kind: &ShadowKind,
    ) -> Result<Shadow, Refused> {
        if let Some(shadow) = self.shadows.get(kind) {
            return Ok(shadow.clone());
        }

        let shadow = shard.rows().shadow(slot.id(), kind)?;
        if shadow.exists() {
            self.cache_shadow(
                kind.clone(),
                shadow.clone(),
                shard.common.config.cached_shadows_max,
            );
        }
        Ok(shadow)
    }

    pub(super) fn cache_shadow(&mut self, kind: ShadowKind, shadow: Shadow, limit: usize) {
        if self.shadows.len() >= limit.max(1) && !self.shadows.contains_key(&kind) {
            self.shadows.pop_first();
        }
        self.shadows.insert(kind, shadow);
    }
}
