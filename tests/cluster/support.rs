//! Helpers for the cluster tests.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::json;
use umbel_tests::{Cluster, Member, TEST_TIMEOUT};

/// Long enough for a message that is wrongly sent to arrive.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The responses that a writer got for one device.
#[derive(Debug, Default)]
pub(crate) struct WriteLog {
    /// Versions acknowledged, in order.
    pub(crate) versions: Vec<u64>,
    /// Last number acknowledged.
    pub(crate) number: u64,
    /// Updates with an unknown outcome.
    pub(crate) unknown: u64,
    /// Refusals (nothing was changed).
    pub(crate) refused: u64,
}

/// Updates a device again and again through the API of one node, with retries, until stopped.
pub(crate) struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<WriteLog>,
}

impl Writer {
    pub(crate) fn start(cluster: &Arc<Cluster>, gateway: usize, device: &str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (cluster, device, stopped) =
            (Arc::clone(cluster), device.to_owned(), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut writes = WriteLog::default();
            let mut number = 0;
            while !stopped.load(Ordering::Relaxed) {
                number += 1;
                write_once(cluster.node(gateway), &device, number, &mut writes);
            }
            writes
        });

        Self { stop, thread }
    }

    /// Stops the writer and returns its log.
    pub(crate) fn finish(self) -> WriteLog {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Retries one update until it is acknowledged.
fn write_once(node: &Member, device: &str, number: u64, writes: &mut WriteLog) {
    let started_at = Instant::now();
    loop {
        assert!(
            started_at.elapsed() < TEST_TIMEOUT,
            "{device}: no update is accepted any more"
        );
        match node.update(device, &json!({ "n": number })) {
            Ok((200, body)) => {
                writes.versions.push(body["version"].as_u64().unwrap());
                writes.number = number;
                return;
            },
            Ok((status, body)) => {
                assert!(status == 429 || status >= 500, "{status} {body}");
                writes.refused += 1;
            },
            Err(_) => writes.unknown += 1,
        }
    }
}

impl WriteLog {
    /// G1, G3: the node shows the last acknowledged value, and each applied update incremented the
    /// version by one.
    pub(crate) fn check(&self, node: &Member, device: &str) {
        let shadow = node.shadow(device);
        assert_eq!(shadow["desired"]["n"], self.number, "{shadow} {self:?}");
        assert!(
            self.versions.windows(2).all(|pair| pair[0] < pair[1]),
            "{device}: versions do not rise: {:?}",
            self.versions
        );

        // Exclude writes from before this writer started.
        let before = self.versions.first().map_or(0, |first| first - 1);
        let version = shadow["version"].as_u64().unwrap() - before;
        let acknowledged = self.versions.len() as u64;
        assert!(
            version >= acknowledged && version <= acknowledged + self.unknown + self.refused,
            "{device}: version {version} after {acknowledged} acknowledged updates, {} unknown",
            self.unknown
        );
    }
}
