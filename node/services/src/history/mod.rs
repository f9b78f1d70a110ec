//! The history of this node: what the fleet tells goes into the store, and other nodes may ask for it.

pub mod presence;
mod recorder;
pub(crate) mod service;

use std::{io, path::Path, sync::Arc, time::Duration};

use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};
use umbel_actors::{LocalFleet, ports::Clock};
use umbel_core::time::Timestamp;
use umbel_history::{Answer, Environment, History, Query};
use umbel_storage::space::{Probe, probe_of};

use self::recorder::Recorder;
pub use self::service::{Gaps, HEARTBEAT, HistoryService, Inquiry, too_large};

/// Queries that are answered at once. Each takes a thread and a core; more wait their turn.
const READERS_MAX: usize = 4;
/// One write and one sync, as a rule.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// The store of this node, if it keeps a history. Cheap to clone.
#[derive(Clone)]
pub struct LocalHistory {
    store: Option<Arc<History>>,
    readers: Arc<Semaphore>,
}

impl LocalHistory {
    /// Records what a fleet tells from now on. Call it before the fleet recovers: that is when devices are found to be gone.
    pub fn start(
        settings: Option<umbel_history::Config>,
        data_dir: &Path,
        fleet: &LocalFleet,
        clock: &Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let store = settings.map(|history| {
            let machine = Machine {
                clock: Arc::clone(clock),
                // The folder may be a link to a disk of its own, or not be there yet.
                probes: [probe_of(&history.folder), probe_of(data_dir)],
            };
            History::start(history, Arc::new(machine)).map(Arc::new)
        });
        let store = store.transpose()?;
        if let Some(store) = &store {
            let recorder = Arc::new(Recorder(Arc::clone(store)));
            fleet.record_to(Arc::clone(&recorder) as _);
            fleet.observe(recorder);
        }
        Ok(Self {
            store,
            readers: Arc::new(Semaphore::new(READERS_MAX)),
        })
    }

    /// `None` while the store starts or stops.
    pub async fn answer(&self, query: Query) -> Option<Answer> {
        let Some(store) = self.store.clone() else {
            return Some(Answer::default());
        };
        let permit = Arc::clone(&self.readers).acquire_owned().await.ok()?;
        let answer = spawn_blocking(move || {
            // Held until the work is done, also if the asker has given up.
            let _permit = permit;
            store.answer(&query)
        });
        answer.await.ok()?
    }

    /// Writes what waits, unless the disk does not answer: that must not hold up the end.
    pub async fn stop(self) {
        let Some(store) = self.store else { return };
        let stopped = spawn_blocking(move || store.stop());
        if timeout(STOP_WITHIN, stopped).await.is_err() {
            tracing::warn!("timed out writing the history: the most recent data may be missing");
        }
    }
}

struct Machine {
    clock: Arc<dyn Clock>,
    probes: [Probe; 2],
}

impl Environment for Machine {
    fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn free_bytes(&self) -> u64 {
        // What cannot be measured is no reason to delete anything: a write will tell.
        let free = self.probes.iter().find_map(|probe| probe().ok());
        free.unwrap_or(u64::MAX)
    }
}
