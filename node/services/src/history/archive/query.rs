//! Queries over archives. One node downloads the files that a query needs, and caches them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::{
    fs,
    task::spawn_blocking,
    time::{Instant, timeout},
};
use umbel_core::ids::NodeId;
use umbel_history::{FilePath, Query, QueryResult};

use super::{Archive, bucket::ArchivedFile};
use crate::cluster::{ClusterService, rpc::NodeRpc};

/// Time that a query waits for an archive. A download continues afterwards, so that a retry succeeds.
pub(crate) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time after its last use at which a downloaded file is deleted.
const CACHE_TTL: Duration = Duration::from_mins(15);

/// The downloaded files. It stays locked during a query, so that no open file is replaced.
pub(super) struct Cache {
    folder: PathBuf,
    /// Each with the time of its last use.
    files: BTreeMap<PathBuf, (ArchivedFile, Instant)>,
}

impl Cache {
    pub(super) const fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            files: BTreeMap::new(),
        }
    }

    async fn evict(&mut self, is_unused: impl Fn(Instant) -> bool) -> io::Result<()> {
        let unused = self
            .files
            .extract_if(.., |_, (_, last_used)| is_unused(*last_used));
        for path in unused.map(|(path, _)| path).collect::<Vec<_>>() {
            fs::remove_file(path).await?;
        }
        // This also deletes the files from before a restart.
        if self.files.is_empty() && fs::try_exists(&self.folder).await? {
            fs::remove_dir_all(&self.folder).await?;
        }
        Ok(())
    }
}

fn is_expired(last_used: Instant) -> bool {
    last_used.elapsed() > CACHE_TTL
}

impl Archive {
    pub(super) async fn expire_cache(&self) -> Result<()> {
        if let Ok(mut cache) = self.cache.try_lock() {
            cache.evict(is_expired).await?;
        }
        Ok(())
    }

    async fn query(
        &self,
        cache: &mut Cache,
        archive_name: &str,
        query: Query,
    ) -> Result<Option<Box<QueryResult>>> {
        let started_at = Instant::now();
        let root = cache.folder.join(archive_name);
        cache.evict(is_expired).await?;

        let index = self.bucket.index(archive_name).await?;
        let mut required_paths = Vec::new();
        for (path, file) in index.files {
            let path = FilePath::parse(&path)?;
            if !file.source.is_needed_by(&query, &path) {
                continue;
            }

            let local_path = path.resolve(&root);
            if cache
                .files
                .remove(&local_path)
                .is_none_or(|(cached, _)| cached != file)
            {
                let result = self
                    .download(cache, started_at, archive_name, &root, &path, &file)
                    .await;
                if result.is_err() {
                    // The file may not exist. A partial one would look damaged to other queries.
                    drop(fs::remove_file(&local_path).await);
                }
                result?;
            }
            cache.files.insert(local_path, (file, Instant::now()));
            required_paths.push(path);
        }

        if required_paths.is_empty() {
            return Ok(None);
        }
        let stores = Arc::clone(&self.stores);
        let result = spawn_blocking(move || stores.query_copies(&root, &required_paths, &query));
        Ok(Some(Box::new(result.await?)))
    }

    async fn download(
        &self,
        cache: &mut Cache,
        query_start: Instant,
        archive_name: &str,
        root: &Path,
        path: &FilePath,
        file: &ArchivedFile,
    ) -> Result<()> {
        // The cache takes at most half of the spare space, so that it does not evict recorded history.
        let check_space = |cache: &Cache| {
            let cached_bytes: u64 = cache.files.values().map(|(file, _)| file.bytes).sum();
            self.stores
                .check_space(file.bytes.saturating_mul(2).saturating_add(cached_bytes))
        };
        if check_space(cache).is_err() {
            cache.evict(|last_used| last_used < query_start).await?;
            check_space(cache)?;
        }

        let key = path.to_string();
        let path = path.clone();
        let root = root.to_owned();
        let target = spawn_blocking(move || path.create(&root)).await??;
        self.bucket.download(archive_name, &key, file, target).await
    }
}

/// The reply is `None` if no archived file can match the query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueryArchive {
    pub(crate) origin: NodeId,
    pub(crate) query: Box<Query>,
}

impl NodeRpc for QueryArchive {
    type Reply = Option<Box<QueryResult>>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let name = cluster.archive_name(self.origin).await?;
        let Some((archive, name)) = cluster.0.history.archive.clone().zip(name) else {
            return Ok(None);
        };

        let cache = timeout(ARCHIVE_TIMEOUT, Arc::clone(&archive.cache).lock_owned()).await;
        let mut cache = cache.map_err(|_elapsed| "another query is reading the archive")?;

        let query = tokio::spawn(async move {
            let result = archive.query(&mut cache, &name, *self.query).await;
            let result = result.map_err(|error| format!("{error:#}"));
            result.inspect_err(|error| tracing::warn!(error, "cannot read the history archive"))
        });
        query.await.map_err(|panic| panic.to_string())?
    }
}
