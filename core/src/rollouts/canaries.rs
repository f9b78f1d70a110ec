//! Fills the early stages of a rollout with devices that are online, so that absent ones do not hold up a gate.

use std::collections::BTreeSet;

use super::{Action, Rollout, distribute_releases, execution_status::Counts};
use crate::ids::ShardId;

/// The driver's in-memory state for the current stage. A new driver rebuilds it.
#[derive(Debug, Default)]
pub struct Canaries {
    stage: usize,
    /// The shards that had no more online devices.
    exhausted_shards: BTreeSet<ShardId>,
    /// The quotas that the owners confirmed last.
    confirmed_quotas: Vec<(ShardId, u64)>,
}

impl Canaries {
    /// Compares the last quotas with the counts. Returns how many releases did not happen: the rate has already allowed them.
    pub fn shortfall(&mut self, rollout: &Rollout, shards: &[(ShardId, Counts)]) -> u32 {
        if self.stage != rollout.status.stage {
            *self = Self {
                stage: rollout.status.stage,
                ..Self::default()
            };
        }

        let mut shortfall = 0;
        for (shard, quota) in self.confirmed_quotas.drain(..) {
            let counts = shards.iter().find(|(id, _)| *id == shard);
            let missing = counts.map_or(0, |(_, counts)| quota.saturating_sub(counts.released()));
            shortfall += missing;
            self.exhausted_shards.extend((missing > 0).then_some(shard));
        }
        u32::try_from(shortfall).unwrap_or(u32::MAX)
    }

    /// Quotas for online devices. Empty if any device will do: in the last stage, for an edit, or when no online device is left.
    pub fn quotas(
        &self,
        rollout: &Rollout,
        shards: &[(ShardId, Counts)],
        release_count: u32,
    ) -> Vec<(ShardId, u64)> {
        if rollout.next_gate().is_none() || matches!(rollout.definition.action, Action::Edit(_)) {
            return Vec::new();
        }
        let eligible = shards
            .iter()
            .filter(|(shard, _)| !self.exhausted_shards.contains(shard));
        distribute_releases(&eligible.copied().collect::<Vec<_>>(), release_count)
    }

    /// Notes that the owners have released what they could of these quotas.
    pub fn confirm(&mut self, quotas: Vec<(ShardId, u64)>) {
        self.confirmed_quotas = quotas;
    }
}
