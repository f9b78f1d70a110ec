//! The index of a shard's open commands and jobs by the edge site that sends them.

use std::collections::{BTreeMap, BTreeSet};

use umbel_core::{
    ids::ClientId,
    rollouts::execution::{Changes, Execution, Key, Task},
};

use super::rpc::SiteListing;

/// Mirrors the committed state. Empty in a cluster without sites.
#[derive(Default)]
pub(super) struct SiteIndex(BTreeMap<String, SiteKeys>);

#[derive(Default)]
struct SiteKeys {
    commands: BTreeSet<Key>,
    jobs: BTreeSet<Key>,
    /// The commands and jobs that the site has yet to confirm.
    unconfirmed: BTreeSet<Key>,
}

impl SiteIndex {
    pub(super) fn from_executions<'a>(
        open_executions: impl Iterator<Item = &'a Execution>,
    ) -> Self {
        let mut index = Self::default();
        open_executions.for_each(|execution| index.insert(execution));
        index
    }

    pub(super) fn apply(&mut self, changes: &Changes) {
        for site_keys in self.0.values_mut() {
            for keys in [
                &mut site_keys.commands,
                &mut site_keys.jobs,
                &mut site_keys.unconfirmed,
            ] {
                for key in changes.executions.keys() {
                    keys.remove(key);
                }
                for purged_rollout in &changes.purged_rollouts {
                    keys.retain(|key| key.rollout() != Some(*purged_rollout));
                }
            }
        }
        self.0
            .retain(|_, site_keys| !site_keys.commands.is_empty() || !site_keys.jobs.is_empty());

        for execution in changes.executions.values().flatten() {
            self.insert(execution);
        }
    }

    fn insert(&mut self, execution: &Execution) {
        if let Some(site) = execution.site() {
            let site = self.0.entry(site.to_owned()).or_default();
            let open_keys = if matches!(execution.task, Task::Job(_)) {
                &mut site.jobs
            } else {
                &mut site.commands
            };
            open_keys.insert(execution.key.clone());
            if execution.awaits_site() {
                site.unconfirmed.insert(execution.key.clone());
            }
        }
    }

    pub(super) fn devices_with_commands(&self, listing: &SiteListing) -> Vec<ClientId> {
        self.devices(listing, |site| &site.commands)
    }

    pub(super) fn devices_with_jobs(&self, listing: &SiteListing) -> Vec<ClientId> {
        self.devices(listing, |site| &site.jobs)
    }

    /// The first devices of a listing, in order.
    fn devices(
        &self,
        listing: &SiteListing,
        select_keys: fn(&SiteKeys) -> &BTreeSet<Key>,
    ) -> Vec<ClientId> {
        let Some(site_keys) = self.0.get(&listing.site) else {
            return Vec::new();
        };

        let keys = if listing.is_only_unconfirmed {
            &site_keys.unconfirmed
        } else {
            select_keys(site_keys)
        };
        let keys = match &listing.after {
            Some(after) => keys.range(Key::for_rollout(0, after.clone())..),
            None => keys.range::<Key, _>(..),
        };

        let mut last_device = listing.after.as_ref();
        let devices = keys.map(|key| &key.device);
        let distinct = devices.filter(|device| last_device.replace(*device) != Some(*device));
        distinct.take(listing.limit).cloned().collect()
    }
}
