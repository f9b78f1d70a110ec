//! Which sites a shard follows. It stands in the shard itself, so that its next owner knows it before the first command.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use umbel_core::sites::End;

use super::rpc::Party;
use crate::shard::writer::ShardWriter;

/// What a shard knows of a site. Its form is part of what is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) end: End,
    /// For which generation everything was queued.
    pub(crate) filled: u64,
    /// Whether the site is silent, and whether all its devices say so.
    pub(crate) is_silent: bool,
    pub(crate) is_shown: bool,
}

/// The sites of a shard.
#[derive(Default)]
pub(crate) struct Marks {
    all: RwLock<BTreeMap<String, Mark>>,
    /// All that a cluster without links pays.
    has_any: AtomicBool,
    /// Held by whoever works on all devices of a site.
    pub(crate) walk: Arc<tokio::sync::Mutex<()>>,
    /// Held by whoever changes a link, or an item that has no actor.
    pub(crate) writer: ShardWriter,
}

impl Marks {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::SeqCst)
    }

    pub(crate) fn get(&self, site: &str) -> Option<Mark> {
        self.all.read().get(site).copied()
    }

    pub(crate) fn sites(&self) -> Vec<String> {
        self.all.read().keys().cloned().collect()
    }

    /// The site that this cluster is, if it is one: it follows no other then.
    pub(crate) fn own(&self) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let all = self.all.read();
        let own = all
            .first_key_value()
            .filter(|(_, one)| one.end == End::Site);
        own.map(|(site, _)| site.clone())
    }

    /// The link of who names this site. In the cluster of a site, who names none is there, too.
    pub(crate) fn party(&self, site: Option<&str>) -> Option<Party> {
        if self.is_empty() {
            return None;
        }
        let Some(site) = site else {
            let end = End::Site;
            return self.own().map(|site| Party { site, end });
        };
        let end = self.get(site)?.end;
        let site = site.to_owned();
        Some(Party { site, end })
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut BTreeMap<String, Mark>)) {
        let mut all = self.all.write();
        change(&mut all);
        self.has_any.store(!all.is_empty(), Ordering::SeqCst);
    }
}
