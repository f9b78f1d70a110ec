//! Histories that other nodes recorded, and the copying of a history between nodes.
//!
//! An inherited history is a complete store in `inherited/ORIGIN`, so nothing is merged or encoded
//! again. It gets no new records, and retention empties it.
//!
//! A store has no clean shutdown. Any copy of its files is therefore valid, provided that no file
//! changed while it was made. All calls block.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _},
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::Arc,
    time::SystemTime,
};

use parking_lot::{Mutex, RwLock};
use umbel_core::{streams::ErasureLog, time::Timestamp};

use crate::{
    Config, Environment, FilePath, History,
    files::{Folder, numbered_entries},
};

const INHERITED: &str = "inherited";

/// The size and the modification time of each file of a store, by relative path.
pub type Manifest = BTreeMap<String, (u64, SystemTime)>;

/// The inherited histories of a node, by the ID of the node that recorded them. Where an origin is
/// optional, `None` selects the node's own history.
pub struct Inherited {
    config: Config,
    environment: Arc<PausableClock>,
    open_stores: Mutex<BTreeMap<u64, Arc<History>>>,
    /// Held while the temporary file of a snapshot has a name.
    pub(crate) snapshot_lock: Mutex<()>,
}

struct PausableClock {
    inner: Arc<dyn Environment>,
    paused_at: Mutex<Option<Timestamp>>,
}

impl Environment for PausableClock {
    fn now(&self) -> Timestamp {
        let paused_at = *self.paused_at.lock();
        paused_at.unwrap_or_else(|| self.inner.now())
    }

    fn free_bytes(&self) -> u64 {
        self.inner.free_bytes()
    }

    fn erasures(&self) -> Arc<RwLock<ErasureLog>> {
        self.inner.erasures()
    }
}

impl Inherited {
    /// `config` is that of the node's own history.
    pub fn new(config: Config, inner: Arc<dyn Environment>) -> Self {
        let paused_at = Mutex::default();
        Self {
            config,
            environment: Arc::new(PausableClock { inner, paused_at }),
            open_stores: Mutex::default(),
            snapshot_lock: Mutex::default(),
        }
    }

    /// The settings that all histories of this node share.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The environment for the node's own history, so that [`Self::set_paused`] covers it too.
    pub fn environment(&self) -> Arc<dyn Environment> {
        Arc::clone(&self.environment) as _
    }

    /// Stops or restarts the clock of all stores. With a stopped clock, no flush, rollup or expiry
    /// becomes due, so files change only for new records. Queries continue.
    pub fn set_paused(&self, is_paused: bool) {
        let now = self.environment.now();
        *self.environment.paused_at.lock() = is_paused.then_some(now);
    }

    /// Lists the histories on this disk, including incomplete copies.
    pub fn origins(&self) -> io::Result<Vec<u64>> {
        numbered_entries(&self.config.folder.join(INHERITED))
    }

    /// Starts the store of a complete copy, unless it is running. `None` if it has no files.
    pub fn open(&self, origin: u64) -> io::Result<Option<Arc<History>>> {
        let mut open_stores = self.open_stores.lock();
        let folder = self.root(Some(origin));
        if !open_stores.contains_key(&origin) && folder.try_exists()? {
            let config = Config {
                folder,
                ..self.config.clone()
            };
            open_stores.insert(
                origin,
                Arc::new(History::start(config, self.environment())?),
            );
        }
        Ok(open_stores.get(&origin).cloned())
    }

    pub fn delete(&self, origin: u64) -> io::Result<()> {
        let mut open_stores = self.open_stores.lock();
        if let Some(store) = open_stores.remove(&origin) {
            store.stop();
        }
        fs::remove_dir_all(self.root(Some(origin)))
    }

    /// Lists the files that a copy needs.
    pub fn manifest(&self, origin: Option<u64>) -> io::Result<Manifest> {
        let root = self.root(origin);
        let mut manifest = Manifest::new();
        for path in FilePath::list(&root)? {
            let metadata = match fs::metadata(path.resolve(&root)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            // Queries create and delete SQLite's shared memory file and an empty write-ahead log.
            if metadata.len() > 0 && !path.name.ends_with("-shm") {
                manifest.insert(path.to_string(), (metadata.len(), metadata.modified()?));
            }
        }
        Ok(manifest)
    }

    /// Reads up to `max_bytes` of a file in the manifest.
    pub fn read(
        &self,
        origin: Option<u64>,
        path: &str,
        offset: u64,
        max_bytes: u64,
    ) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.locate(origin, path)?.1)?;
        let mut chunk = Vec::new();
        file.seek(io::SeekFrom::Start(offset))?;
        file.take(max_bytes).read_to_end(&mut chunk)?;
        Ok(chunk)
    }

    /// Fails unless `bytes` more fit without evicting any history.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        self.config.check_space(self.environment.as_ref(), bytes)
    }

    /// Writes a part of a copy. Offset 0 starts the file again.
    pub fn write(&self, origin: u64, path: &str, offset: u64, chunk: &[u8]) -> io::Result<()> {
        let open_stores = self.open_stores.lock();
        ensure_closed(&open_stores, origin)?;
        let (folder, path) = self.locate(Some(origin), path)?;
        let file = if offset == 0 {
            folder.create(&path)?
        } else {
            OpenOptions::new().write(true).open(path)?
        };
        file.write_all_at(chunk, offset)?;
        // One sync of gigabytes at the end would stall the Raft log on the same disk.
        file.sync_data()
    }

    /// Makes a copy durable. Fails unless it has all `expected_sizes` with these sizes, and deletes any other
    /// file that an earlier attempt left.
    pub fn finalize_copy(
        &self,
        origin: u64,
        expected_sizes: &BTreeMap<String, u64>,
    ) -> io::Result<()> {
        let open_stores = self.open_stores.lock();
        ensure_closed(&open_stores, origin)?;
        let actual = self.manifest(Some(origin))?;
        for path in actual
            .keys()
            .filter(|path| !expected_sizes.contains_key(*path))
        {
            fs::remove_file(self.locate(Some(origin), path)?.1)?;
        }

        let mut folders = BTreeSet::new();
        for (path, bytes) in expected_sizes {
            if actual.get(path).map(|(actual, _)| actual) != Some(bytes) {
                return Err(io::Error::other(format!(
                    "the copy of {path} is incomplete"
                )));
            }
            // Up to the parent of the history's directory, which may be new too.
            let (folder, _) = self.locate(Some(origin), path)?;
            let depth = path.split('/').count() + 3;
            folders.extend(folder.path.ancestors().take(depth).map(PathBuf::from));
        }

        let mut folders = folders.iter().filter(|folder| folder.is_dir());
        folders.try_for_each(|folder| File::open(folder)?.sync_all())
    }

    pub(crate) fn root(&self, origin: Option<u64>) -> PathBuf {
        let own_folder = &self.config.folder;
        origin.map_or_else(
            || own_folder.clone(),
            |id| own_folder.join(format!("{INHERITED}/{id}")),
        )
    }

    fn locate(&self, origin: Option<u64>, path: &str) -> io::Result<(Folder, PathBuf)> {
        let root = self.root(origin);
        let path = FilePath::parse(path)?;
        Ok((path.folder(&root), path.resolve(&root)))
    }
}

fn ensure_closed(open_stores: &BTreeMap<u64, Arc<History>>, origin: u64) -> io::Result<()> {
    if open_stores.contains_key(&origin) {
        return Err(io::Error::other(format!(
            "the history of node {origin} is already in use"
        )));
    }
    Ok(())
}
