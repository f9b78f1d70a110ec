//! Device certificates that this node sees for the first time, queued until they are recorded.

use std::collections::{HashSet, VecDeque};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use umbel_core::ids::DeviceId;

/// Bytes of queued certificates: about 100,000 of P-256. One that does not fit is queued at its next use.
const QUEUED_BYTES_MAX: usize = 48 << 20;
/// Certificates that are remembered as queued: 10 MB. Beyond that, some are looked up again.
const SEEN_MAX: usize = 900_000;

/// A certificate and the device that authenticated with it.
pub(super) type FirstUse = (CertificateDer<'static>, DeviceId);

/// Bounded queue of newly seen certificates.
#[derive(Debug, Default)]
pub(crate) struct FirstUses(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// The first 64 bits of certificate IDs.
    seen_id_prefixes: HashSet<u64>,
    waiting: VecDeque<FirstUse>,
    queued_bytes: usize,
}

impl FirstUses {
    /// Queues the leaf of a chain, unless that was done before. `id` is its ID in hex.
    pub(super) fn add(&self, id: &str, chain: &[CertificateDer<'static>], device: &DeviceId) {
        let id_prefix = id
            .get(..16)
            .and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let (Some(id_prefix), Some(device_certificate)) = (id_prefix, chain.first()) else {
            return;
        };

        let mut queue = self.0.lock();
        if queue.seen_id_prefixes.len() >= SEEN_MAX {
            queue.seen_id_prefixes.clear();
        }
        if queue.queued_bytes < QUEUED_BYTES_MAX && queue.seen_id_prefixes.insert(id_prefix) {
            queue.push((device_certificate.clone(), device.clone()));
        }
    }

    /// Removes the oldest entries.
    pub(crate) fn take(&self, limit: usize) -> Vec<FirstUse> {
        let mut queue = self.0.lock();
        let count = limit.min(queue.waiting.len());
        let batch: Vec<_> = queue.waiting.drain(..count).collect();
        queue.queued_bytes -= batch
            .iter()
            .map(|(device_certificate, _)| device_certificate.len())
            .sum::<usize>();
        batch
    }

    /// Requeues an entry that could not be recorded.
    pub(crate) fn requeue(&self, entry: FirstUse) {
        self.0.lock().push(entry);
    }
}

impl Queue {
    fn push(&mut self, entry: FirstUse) {
        self.queued_bytes += entry.0.len();
        self.waiting.push_back(entry);
    }
}
