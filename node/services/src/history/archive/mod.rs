//! Copies of closed history files in S3. A query reads them in place of a node that is down or lost.

mod bucket;
mod purge;
pub(crate) mod query;
mod upload;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    sync::Arc,
};

use tokio::sync::Mutex;
use umbel_core::ids::NodeId;
use umbel_history::Inherited;
use umbel_media::Bucket;

pub use self::bucket::ArchiveBucket;
use self::query::Cache;
use crate::cluster::ClusterService;

pub(super) struct Archive {
    bucket: ArchiveBucket,
    stores: Arc<Inherited>,
    cache: Arc<Mutex<Cache>>,
    /// The purged position in the erasure log, for each archive that this node writes.
    purge_positions: parking_lot::Mutex<BTreeMap<NodeId, u64>>,
}

impl Archive {
    pub(super) fn new(bucket: Bucket, stores: Arc<Inherited>) -> Self {
        let cache = Cache::new(stores.config().folder.join("cache"));
        Self {
            bucket: ArchiveBucket::new(bucket),
            cache: Arc::new(Mutex::new(cache)),
            purge_positions: parking_lot::Mutex::default(),
            stores,
        }
    }

    pub(super) fn purged_position(&self, origin: NodeId) -> u64 {
        self.purge_positions
            .lock()
            .get(&origin)
            .copied()
            .unwrap_or(0)
    }
}

impl ClusterService {
    /// Returns the name of the archive of the history that `origin` recorded. The name differs
    /// between clusters that share a bucket. Unlike the cluster ID, it survives a quorum recovery.
    pub(crate) async fn archive_name(&self, origin: NodeId) -> Result<Option<String>, String> {
        let history = &self.0.history;
        let map = self.0.control_plane.map();
        let Some(node) = map.nodes.get(&origin) else {
            return Ok(None);
        };
        let name = format!("node-{origin}-{}", node.admitted_at.millis());
        if self.0.transport.is_some() {
            return Ok(Some(name));
        }
        if history.archive.is_none() {
            return Ok(None);
        }

        // A standalone node counts as admitted at each start, so it stores its first name.
        let stored = history
            .with_inherited(|stores| load_or_store(&stores.config().folder, "archive-name", name));
        stored.await.map(Some)
    }
}

/// Returns the name that `file_name` holds. Stores `default_value` there first if it holds none.
pub(crate) fn load_or_store(
    folder: &Path,
    file_name: &str,
    default_value: String,
) -> io::Result<String> {
    let path = folder.join(file_name);
    match fs::read_to_string(&path) {
        Ok(stored) if !stored.is_empty() => return Ok(stored),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {},
    }

    fs::create_dir_all(folder)?;
    let mut file_name = File::create(path)?;
    file_name.write_all(default_value.as_bytes())?;
    file_name.sync_all()?;
    File::open(folder)?.sync_all()?;
    Ok(default_value)
}
