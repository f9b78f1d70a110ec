//! The rows that wait on this node's disk for ClickHouse.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use umbel_core::sinks::OverflowPolicy;
use umbel_history::{
    clickhouse::Rows,
    metrics::{DAMAGED, SPOOL_BYTES},
};
use umbel_sinks::{Spool, SpoolPosition};
use umbel_storage::space::file_system_probe;

use super::ClickHouseSettings;

const READ_BYTES: u64 = 4 << 20;

/// An unreadable spool may have rows.
pub(in crate::history) fn has_undelivered_rows(folder: &Path) -> bool {
    folder.exists() && !Spool::open(folder).is_ok_and(|spool| spool.backlog_size().0 == 0)
}

pub(super) struct RowSpool {
    folder: PathBuf,
    bytes_max: u64,
    free_bytes_min: u64,
    /// Opened on first use, so that a full disk does not keep the node from starting.
    files: Mutex<Option<Spool>>,
    /// Also set until an existing spool has been opened.
    has_backlog: AtomicBool,
}

impl RowSpool {
    pub(super) fn new(settings: &ClickHouseSettings) -> Self {
        Self {
            folder: settings.spool_folder.clone(),
            bytes_max: settings.spool_bytes_max,
            free_bytes_min: settings.store.free_bytes_min,
            files: Mutex::default(),
            has_backlog: settings.spool_folder.exists().into(),
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Acquire)
    }

    /// Stores the rows durably. Returns `false` if the spool or the disk is full.
    pub(super) async fn append(self: &Arc<Self>, rows: &Rows) -> io::Result<bool> {
        let record = rows.to_spool_record();
        let row_spool = Arc::clone(self);
        self.with_files(move |spool| {
            let free_bytes = file_system_probe(&row_spool.folder)()?;
            Ok(free_bytes >= row_spool.free_bytes_min
                && spool.push(&record, row_spool.bytes_max)?)
        })
        .await
    }

    /// Returns the oldest rows, and the position after them.
    pub(super) async fn read(self: &Arc<Self>) -> io::Result<(Rows, SpoolPosition)> {
        self.with_files(|spool| {
            let batch = spool.read(usize::MAX, READ_BYTES)?;
            let mut rows = Rows::default();
            for record in &batch.records {
                rows.add_spool_record(record).ok_or_else(|| {
                    io::Error::other("a later release has written the history spool")
                })?;
            }
            Ok((rows, batch.end))
        })
        .await
    }

    pub(super) async fn commit(self: &Arc<Self>, end: SpoolPosition) -> io::Result<()> {
        self.with_files(move |spool| {
            spool.commit(end)?;
            // An erasure must not leave delivered rows in the last file.
            spool.shrink(0, OverflowPolicy::DropNewest).map(drop)
        })
        .await
    }

    async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        operation: impl FnOnce(&mut Spool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let row_spool = Arc::clone(self);
        spawn_blocking(move || {
            let mut files = row_spool.files.lock();
            let opened = files
                .take()
                .map_or_else(|| Spool::open(&row_spool.folder), Ok)?;
            let spool = files.insert(opened);
            let result = operation(spool);
            row_spool.publish_state(spool);
            result
        })
        .await?
    }

    #[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^52")]
    fn publish_state(&self, spool: &mut Spool) {
        let (record_count, bytes) = spool.backlog_size();
        self.has_backlog.store(record_count > 0, Ordering::Release);
        gauge!(SPOOL_BYTES).set(bytes as f64);

        let batches = spool.take_losses().damaged;
        if batches > 0 {
            counter!(DAMAGED).increment(1);
            tracing::error!(batches, "skipped a damaged part of the history spool");
        }
    }
}
