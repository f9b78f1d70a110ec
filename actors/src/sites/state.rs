//! The sites that a shard tracks. They are stored in the shard, so a new owner knows them before
//! its first command.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use umbel_core::sites::SyncSide;

use super::rpc::LinkedSite;
use crate::shard::writer::ShardWriter;

/// A shard's sync state for one site. The layout is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteMark {
    #[serde(rename = "end")]
    pub(crate) side: SyncSide,
    /// The generation for which a full sync was queued.
    #[serde(rename = "filled")]
    pub(crate) full_sync_generation: u64,
    /// Whether the site is silent. `is_shown` is set once all its devices reflect this value.
    pub(crate) is_silent: bool,
    #[serde(rename = "is_shown")]
    pub(crate) is_propagated: bool,
}

/// The sync state of all sites that a shard tracks.
#[derive(Default)]
pub(crate) struct SiteMarks {
    marks: RwLock<BTreeMap<String, SiteMark>>,
    /// Fast path: a cluster without site links only reads this flag.
    has_any: AtomicBool,
    /// Serializes tasks that visit all devices of a site.
    pub(crate) task_lock: Arc<tokio::sync::Mutex<()>>,
    /// Serializes changes to links and to items without an actor.
    pub(crate) writer: ShardWriter,
}

impl SiteMarks {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::SeqCst)
    }

    pub(crate) fn get(&self, site: &str) -> Option<SiteMark> {
        self.marks.read().get(site).copied()
    }

    pub(crate) fn sites(&self) -> Vec<String> {
        self.marks.read().keys().cloned().collect()
    }

    /// Returns this cluster's site name if it is an edge site. An edge site tracks no other site.
    pub(crate) fn local_site(&self) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let marks = self.marks.read();
        let local = marks
            .first_key_value()
            .filter(|(_, mark)| mark.side == SyncSide::Site);
        local.map(|(site, _)| site.clone())
    }

    /// Returns the link for a device in `site`. At an edge site, devices without a site belong to
    /// the local one.
    pub(crate) fn linked_site(&self, site: Option<&str>) -> Option<LinkedSite> {
        if self.is_empty() {
            return None;
        }
        let Some(site) = site else {
            let sync_side = SyncSide::Site;
            return self.local_site().map(|site| LinkedSite {
                site,
                side: sync_side,
            });
        };
        let sync_side = self.get(site)?.side;
        let site = site.to_owned();
        Some(LinkedSite {
            site,
            side: sync_side,
        })
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut BTreeMap<String, SiteMark>)) {
        let mut marks = self.marks.write();
        change(&mut marks);
        self.has_any.store(!marks.is_empty(), Ordering::SeqCst);
    }
}
