//! Cache of a shard's list manifests, so that an up-to-date device is served without reading rows.

use std::collections::{BTreeMap, VecDeque};

use ring::digest::{Context, SHA256};
use umbel_core::lists::{Edit, ListId, Manifest};

use super::rpc::Summary;

/// Maximum cached entries and tombstones per shard, at about 300 bytes each.
const ROWS_MAX: usize = 50_000;
/// Maximum cached lists per shard.
const LISTS_MAX: usize = 256;
/// Maximum models per list with a cached checksum.
const MODELS_MAX: usize = 8;

/// A manifest with its checksums.
#[derive(Default)]
pub(crate) struct CachedManifest {
    manifest: Manifest,
    summaries: BTreeMap<Option<String>, Summary>,
}

impl CachedManifest {
    pub(super) const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Applies a committed edit.
    pub(crate) fn apply_edit(&mut self, edit: Edit) {
        self.summaries.clear();
        self.manifest.apply(edit);
    }

    /// The checksum covers, for each entry in the byte order of ids: its id, a zero byte, its digest.
    pub(crate) fn summary(&mut self, model: Option<String>) -> Summary {
        if let Some(cached) = self.summaries.get(&model) {
            return cached.clone();
        }

        let mut hasher = Context::new(&SHA256);
        let mut total = 0;
        for (id, revision) in self.manifest.after("") {
            if let Some(content) = revision.content_for(model.as_deref()) {
                hasher.update(id.as_bytes());
                hasher.update(&[0]);
                hasher.update(&content.digest);
                total += 1;
            }
        }
        let checksum = format!("sha256:{}", hex::encode(hasher.finish()));

        if self.summaries.len() >= MODELS_MAX {
            self.summaries.clear();
        }
        let summary = Summary {
            version: self.manifest.version(),
            total,
            checksum,
        };
        self.summaries.insert(model, summary.clone());
        summary
    }
}

/// An LRU cache.
#[derive(Default)]
pub(crate) struct Manifests {
    lists: VecDeque<(ListId, CachedManifest)>,
}

impl Manifests {
    /// Removes a list from the cache. Unless the caller puts it back, the next read reloads it.
    pub(crate) fn take(&mut self, list: &ListId) -> Option<CachedManifest> {
        let index = self.lists.iter().position(|(id, _)| id == list)?;
        self.lists.remove(index).map(|(_, cached)| cached)
    }

    pub(crate) fn put(&mut self, list: ListId, cached: CachedManifest) {
        self.lists.push_front((list, cached));
        self.lists.truncate(LISTS_MAX);
        let mut row_count = 0;
        self.lists.retain(|(_, cached)| {
            row_count += cached.manifest.rows();
            row_count <= ROWS_MAX
        });
    }
}
