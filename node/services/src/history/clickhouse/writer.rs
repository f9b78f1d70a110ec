//! Batches rows into inserts. Spools or rejects them while inserts fail.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join;
use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, Notify, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle};
use umbel_core::streams::{NotStored, OnStored};
use umbel_history::{
    clickhouse::Rows,
    metrics::{CLICKHOUSE_FAILING, DROPPED, NO_SPACE, QUEUE_FULL, UNAVAILABLE, WRITE_FAILED},
};
use umbel_storage::nodes::Nodes;

use super::{
    ClickHouseSettings,
    client::{ClickHouseError, Client},
    spool::RowSpool,
};

/// Leaves time to spool the rows before a publisher times out, after 8 seconds.
pub(super) const INSERT_TIMEOUT: Duration = Duration::from_secs(4);
/// Each insert creates a part, which the server must merge. Multiplied by the number of nodes.
const INSERT_INTERVAL: Duration = Duration::from_millis(100);
const INSERT_INTERVAL_MAX: Duration = Duration::from_millis(500);
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);
const REPLAY_INTERVAL: Duration = Duration::from_secs(1);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Time after which a failed insert no longer describes the server.
const FAILURE_TTL: Duration = Duration::from_mins(1);
/// Covers all replicas.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds the time for which a slow insert keeps unawaited rows only in memory.
const SPOOL_AFTER: Duration = Duration::from_secs(1);
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::history) struct Writer {
    client: Arc<Client>,
    nodes: Arc<dyn Nodes>,
    spool: Arc<RowSpool>,
    acknowledges_spooled: bool,
    queue: Mutex<Queue>,
    has_rows: Arc<Notify>,
    flush_lock: AsyncMutex<()>,
    /// Whether the committed `LocalData` of this node shows a backlog.
    is_announced: watch::Sender<bool>,
    pub(super) needs_announcement: Arc<Notify>,
    /// Set if the last insert failed.
    failure: Mutex<Option<Failure>>,
    /// Cancels all inserts, so that their rows reach the spool before the process exits.
    abort: CancellationToken,
}

#[derive(Default)]
struct Queue {
    batch: Batch,
    waiters: Vec<OnStored>,
}

#[derive(Default)]
struct Batch {
    /// The rows that publishers wait for.
    awaited_rows: Rows,
    /// No publisher would resend these rows, so they are spooled in both modes.
    unawaited_rows: Rows,
}

struct Failure {
    at: Instant,
    cause: String,
}

impl Writer {
    pub(super) fn new(
        client: Arc<Client>,
        nodes: Arc<dyn Nodes>,
        settings: &ClickHouseSettings,
    ) -> Self {
        Self {
            client,
            nodes,
            spool: Arc::new(RowSpool::new(settings)),
            acknowledges_spooled: settings.acknowledges_spooled,
            queue: Mutex::default(),
            has_rows: Arc::default(),
            flush_lock: AsyncMutex::default(),
            is_announced: watch::Sender::new(false),
            needs_announcement: Arc::default(),
            failure: Mutex::default(),
            abort: CancellationToken::new(),
        }
    }

    pub(super) fn start(self: &Arc<Self>) -> [TaskHandle; 2] {
        let task = Task::new("clickhouse_insert").on(Arc::clone(&self.has_rows));
        let insert = task.spawn(Arc::clone(self), |writer| {
            Box::pin(async move {
                let next_flush = Instant::now() + insert_interval(writer.nodes.peers().len() + 1);
                writer.flush().await;
                sleep_until(next_flush).await;
                Ok(Next::Scheduled)
            })
        });

        let task = Task::new("clickhouse_replay").every(REPLAY_INTERVAL);
        let replay = task.spawn(Arc::clone(self), |writer| {
            Box::pin(async move {
                gauge!(CLICKHOUSE_FAILING).set(f64::from(writer.problem().is_some()));
                writer
                    .replay()
                    .await
                    .map_err(|error| TaskError::Failed(error.to_string()))
            })
        });
        [insert, replay]
    }

    /// Queues the rows that `fill` adds. Never waits for the network or the disk.
    pub(in crate::history) fn append(
        &self,
        on_stored: Option<OnStored>,
        fill: impl FnOnce(&mut Rows),
    ) {
        let mut queue = self.queue.lock();
        let rows = if on_stored.is_some() {
            &mut queue.batch.awaited_rows
        } else {
            &mut queue.batch.unawaited_rows
        };

        if rows.bytes() < QUEUE_BYTES_MAX {
            fill(rows);
            queue.waiters.extend(on_stored);
            self.has_rows.notify_one();
            return;
        }
        drop(queue);

        let mut dropped = Rows::default();
        fill(&mut dropped);
        count_dropped(&dropped, QUEUE_FULL);
        if let Some(on_stored) = on_stored {
            on_stored(Err(NotStored));
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.spool.has_backlog()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.client
            .problem()
            .or_else(|| self.recent_failure())
            .or_else(|| self.client.demotion_reason())
    }

    fn recent_failure(&self) -> Option<String> {
        let failure = self.failure.lock();
        let recent = failure
            .as_ref()
            .filter(|failure| failure.at.elapsed() < FAILURE_TTL)?;
        Some(format!("inserts fail: {}", recent.cause))
    }

    /// Inserts, spools or rejects all queued rows.
    pub(in crate::history) async fn flush(&self) {
        let _guard = self.flush_lock.lock().await;
        let Queue { mut batch, waiters } = mem::take(&mut *self.queue.lock());

        let mut rows = batch.awaited_rows.clone();
        rows.extend(&batch.unawaited_rows);
        let mut insert = Box::pin(self.insert_batch(&rows));
        let insert_result = loop {
            if let Ok(result) = timeout(SPOOL_AFTER, &mut insert).await {
                break result;
            }
            self.spool_early(&mut batch.unawaited_rows).await;
            let mut queued_rows = mem::take(&mut self.queue.lock().batch.unawaited_rows);
            self.spool_early(&mut queued_rows).await;
            self.queue.lock().batch.unawaited_rows.extend(&queued_rows);
        };
        let is_stored = insert_result.is_ok() || self.spool_batch(&batch).await;

        for on_stored in waiters {
            on_stored(is_stored.then_some(()).ok_or(NotStored));
        }
    }

    /// Moves the rows to the spool if it has room. Readers remove the copies if the insert succeeds.
    async fn spool_early(&self, rows: &mut Rows) {
        if rows.count() > 0 && self.spool.append(rows).await.unwrap_or(false) {
            *rows = Rows::default();
        }
    }

    async fn insert_batch(&self, rows: &Rows) -> Result<(), ClickHouseError> {
        // The replay detects the end of an outage, so publishers need not wait for each failure.
        if let Some(cause) = self.recent_failure().filter(|_| self.has_backlog()) {
            return Err(ClickHouseError::Unusable(cause));
        }
        let result = timeout(BATCH_TIMEOUT, self.insert(rows, INSERT_TIMEOUT)).await;
        result.unwrap_or_else(|_elapsed| {
            let error = ClickHouseError::Transport("the insert timed out".to_owned());
            self.record_result(Some(&error));
            self.client.needs_probe.notify_one();
            Err(error)
        })
    }

    async fn insert(&self, rows: &Rows, time_limit: Duration) -> Result<(), ClickHouseError> {
        if rows.count() == 0 {
            return Ok(());
        }

        let [reports, timeline] = rows.inserts().map(|(sql, body)| {
            self.client
                .insert(sql, Bytes::copy_from_slice(body), time_limit)
        });
        let result = tokio::select! {
            (reports, timeline) = join(reports, timeline) => reports.and(timeline),
            () = self.abort.cancelled() => Err(ClickHouseError::Transport("the node is stopping".to_owned())),
        };

        self.record_result(result.as_ref().err());
        result.inspect(|()| rows.count_as_written())
    }

    fn record_result(&self, error: Option<&ClickHouseError>) {
        let failure = error.map(|error| Failure {
            at: Instant::now(),
            cause: error.summary(),
        });
        let previous = mem::replace(&mut *self.failure.lock(), failure);
        if let Some(error) = error
            && previous.is_none()
        {
            tracing::warn!(%error, "cannot insert history into ClickHouse");
        }
    }

    /// Returns whether the awaited rows are stored.
    async fn spool_batch(&self, batch: &Batch) -> bool {
        self.spool_rows(&batch.unawaited_rows).await;
        if batch.awaited_rows.count() == 0 {
            return true;
        }
        if self.acknowledges_spooled {
            return self.spool_rows(&batch.awaited_rows).await
                && self.wait_for_announcement().await;
        }
        count_dropped(&batch.awaited_rows, UNAVAILABLE);
        false
    }

    /// Without the announcement, queries would look complete after the loss of this node's disk.
    async fn wait_for_announcement(&self) -> bool {
        self.needs_announcement.notify_one();
        let mut state = self.is_announced.subscribe();
        let announced = async {
            state
                .wait_for(|is_announced| *is_announced || !self.has_backlog())
                .await
                .is_ok()
        };
        timeout(ANNOUNCEMENT_TIMEOUT, announced)
            .await
            .unwrap_or(false)
    }

    /// Returns whether there is a backlog to announce. If not, later rows wait for a new announcement.
    pub(super) fn begin_announcement(&self) -> bool {
        let mut has_backlog = false;
        // The lock orders this check with the one in `wait_for_announcement`.
        self.is_announced.send_modify(|is_announced| {
            has_backlog = self.has_backlog();
            *is_announced &= has_backlog;
        });
        has_backlog
    }

    pub(super) fn complete_announcement(&self, has_backlog: bool) {
        self.is_announced.send_replace(has_backlog);
    }

    async fn spool_rows(&self, rows: &Rows) -> bool {
        if rows.count() == 0 {
            return true;
        }

        let reason = match self.spool.append(rows).await {
            Ok(true) => return true,
            Ok(false) => NO_SPACE,
            Err(error) => {
                tracing::warn!(%error, "cannot write the history spool");
                WRITE_FAILED
            },
        };
        count_dropped(rows, reason);
        false
    }

    /// Inserts the oldest rows of the spool.
    async fn replay(&self) -> anyhow::Result<Next> {
        if !self.has_backlog() {
            return Ok(Next::Scheduled);
        }
        let (rows, end) = self.spool.read().await?;
        self.insert(&rows, REPLAY_TIMEOUT).await?;
        self.spool.commit(end).await?;
        Ok(Next::After(Duration::ZERO))
    }

    /// Flushes with a timeout, so that neither the server nor the disk can block shutdown.
    pub(in crate::history) async fn stop(&self) {
        let mut flush = Box::pin(self.flush());
        if timeout(SHUTDOWN_TIMEOUT, &mut flush).await.is_ok() {
            return;
        }
        self.abort.cancel();
        if timeout(SHUTDOWN_TIMEOUT, flush).await.is_err() {
            tracing::warn!("timed out spooling the history: the most recent data may be missing");
        }
    }
}

fn insert_interval(node_count: usize) -> Duration {
    let node_count = u32::try_from(node_count).unwrap_or(u32::MAX);
    INSERT_INTERVAL
        .saturating_mul(node_count)
        .min(INSERT_INTERVAL_MAX)
}

fn count_dropped(rows: &Rows, reason: &'static str) {
    counter!(DROPPED, "reason" => reason).increment(rows.count());
}
