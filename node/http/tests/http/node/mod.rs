//! The real services of one node, on storage in memory. Faults are injected below the services.

mod cluster;
mod mqtt;
mod replica;
mod start;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tempfile::TempDir;
use tokio::time::sleep;
use umbel_actors::Running;
use umbel_core::{
    ids::DeviceId,
    shadow::{Origin, Request, ShadowKind, Verb},
    time::Timestamp,
};
use umbel_http::server::Peer;
use umbel_pki::CertificateAuthority;
use umbel_services::{Services, devices::DeviceWrite, health::Check};
use umbel_storage::memory::{MemoryLedger, MemoryLog};

use self::{cluster::ScriptedCluster, replica::LaggingReplica};
use crate::service_access::admin;

/// The wall clock, which does not advance: 2026-11-20T17:14:33.042Z.
pub const NOW: Timestamp = Timestamp::from_millis(1_795_194_873_042);
pub const FEED_CAPACITY: usize = 16;
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// The actor of this device panics on every request.
pub const CRASHING_DEVICE: &str = "sick";
const SHARDS: u16 = 8;

pub struct TestNode {
    pub services: Arc<Services>,
    /// Stores the device shards.
    pub ledger: MemoryLedger,
    /// The Raft log of the catalog and the revocation list.
    pub log: MemoryLog,
    pub meta_replica: Arc<LaggingReplica>,
    pub cluster: Arc<ScriptedCluster>,
    pub health: Arc<Health>,
    /// The CA that the node trusts. Its files are in `folder`.
    pub ca: CertificateAuthority,
    pub folder: TempDir,
    fleet: Mutex<Option<Running>>,
    _tasks: Box<dyn Send + Sync>,
}

/// The state behind the health probes.
#[derive(Default)]
pub struct Health {
    pub checks: Mutex<Vec<Check>>,
    pub metrics_panic: AtomicBool,
}

pub fn device(id: &str) -> DeviceId {
    DeviceId::parse(id).expect("a device ID")
}

impl TestNode {
    pub async fn add_device(&self, id: &str, attributes: &str) {
        let id = device(id);
        let write = DeviceWrite::authorize(&self.services, &admin(), &id, None, None).await;
        write
            .expect("authorized")
            .create(attributes.to_owned().into())
            .await
            .expect("created");
    }

    /// Updates the classic shadow, which adds one event to the feed.
    pub async fn update_shadow(&self, id: &str) {
        let request = Request {
            shadow: ShadowKind::Classic,
            verb: Verb::Update,
            payload: r#"{"state":{"reported":{"a":1}}}"#.into(),
            origin: Origin::Http,
        };
        self.services
            .devices
            .shadow(&device(id), request)
            .await
            .expect("updated");
    }

    /// Runs `request` while the write `rival` is proposed but not committed. Needs a paused clock.
    pub async fn race<T>(&self, rival: impl Future, request: impl Future<Output = T>) -> T {
        const STEP: Duration = Duration::from_millis(10);
        self.ledger.hold();
        let request = async {
            sleep(STEP).await;
            request.await
        };
        let commit = async {
            sleep(2 * STEP).await;
            // The provisional audit entries of both requests come first.
            for _ in 0..2 {
                assert!(self.ledger.release_one());
                sleep(STEP).await;
            }
            assert!(self.ledger.held_proposal_count() > 0);
            self.ledger.release();
        };
        tokio::join!(rival, request, commit).1
    }

    /// Issues a certificate for a device, in PEM form.
    pub fn certificate(&self, id: &str) -> String {
        self.ca
            .issue_device(&device(id), NOW)
            .expect("a certificate")
            .certificate
    }

    /// A TLS client that presents a new certificate of the device.
    pub fn peer(&self, id: &str) -> Peer {
        let leaf = CertificateDer::from_pem_slice(self.certificate(id).as_bytes()).expect("PEM");
        Peer {
            address: [127, 0, 0, 1].into(),
            certificates: Arc::from([leaf]),
        }
    }

    pub async fn stop_fleet(&self) {
        let fleet = self.fleet.lock().take();
        fleet.expect("a running fleet").shutdown(TIMEOUT).await;
    }
}
