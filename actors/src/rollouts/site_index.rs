//! The index of a shard's open commands by the edge site that sends them.

use std::collections::{BTreeMap, BTreeSet};

use umbel_core::{
    ids::ClientId,
    rollouts::execution::{Changes, Execution, Key},
};

use super::rpc::SiteListing;

/// Mirrors the committed state. Empty in a cluster without sites.
#[derive(Default)]
pub(super) struct SiteIndex(BTreeMap<String, Commands>);

#[derive(Default)]
struct Commands {
    open: BTreeSet<Key>,
    /// Those that the site has yet to confirm.
    unconfirmed: BTreeSet<Key>,
}

impl SiteIndex {
    pub(super) fn from_executions<'a>(open: impl Iterator<Item = &'a Execution>) -> Self {
        let mut index = Self::default();
        open.for_each(|execution| index.insert(execution));
        index
    }

    pub(super) fn apply(&mut self, changes: &Changes) {
        for commands in self.0.values_mut() {
            for keys in [&mut commands.open, &mut commands.unconfirmed] {
                for key in changes.executions.keys() {
                    keys.remove(key);
                }
                for purged in &changes.purged {
                    keys.retain(|key| key.rollout() != Some(*purged));
                }
            }
        }
        self.0.retain(|_, commands| !commands.open.is_empty());
        for execution in changes.executions.values().flatten() {
            self.insert(execution);
        }
    }

    fn insert(&mut self, execution: &Execution) {
        if let Some(site) = execution.site() {
            let commands = self.0.entry(site.to_owned()).or_default();
            commands.open.insert(execution.key.clone());
            if execution.awaits_site() {
                commands.unconfirmed.insert(execution.key.clone());
            }
        }
    }

    /// The first devices of a listing, in order.
    pub(super) fn devices(&self, listing: &SiteListing) -> Vec<ClientId> {
        let Some(commands) = self.0.get(&listing.site) else {
            return Vec::new();
        };
        let keys = if listing.is_only_unconfirmed {
            &commands.unconfirmed
        } else {
            &commands.open
        };
        let keys = match &listing.after {
            Some(after) => keys.range(Key::for_rollout(0, after.clone())..),
            None => keys.range::<Key, _>(..),
        };
        let mut last = listing.after.as_ref();
        let devices = keys.map(|key| &key.device);
        let distinct = devices.filter(|device| last.replace(*device) != Some(*device));
        distinct.take(listing.limit).cloned().collect()
    }
}
