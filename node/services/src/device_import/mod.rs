//! Imports a CSV file of devices, and optionally issues their certificates.
//!
//! The node that received the file runs the import, in batches. Progress and results are in the
//! replicated key-value store, so any node can report them. No node takes over from a failed one:
//! the import is idempotent, and the user repeats it.

mod delivery;
mod model;
pub(crate) mod monitor;
mod row;
mod run;
mod store;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use umbel_actors::ports::BoxFuture;
use umbel_core::{access::Permissions, audit::Difference, ids::DeviceId};

pub use self::{
    model::{
        DeviceImport, DeviceImportCertificate, DeviceImportCounts, DeviceImportPreview,
        DeviceImportRow, DeviceImportRowStatus, DeviceImportState,
    },
    row::retain_permitted,
    run::{preview, start},
    store::{ImportStore, ResultPage},
};
use crate::error::{Kind, ServiceError};

/// Long enough for a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The devices that get a certificate. Each mode includes the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CertificateMode {
    #[default]
    None,
    /// Devices without a valid certificate.
    Missing,
    All,
}

#[derive(Clone, Copy, Debug)]
pub struct ImportOptions {
    pub certificates: CertificateMode,
    /// Overrides the configured validity of certificates.
    pub validity: Option<Duration>,
    /// Rows may move devices out of a linked edge site.
    pub allows_site_moves: bool,
}

/// A change of one device, for the audit log.
pub struct DeviceChange {
    pub device: DeviceId,
    pub verb: &'static str,
    pub difference: Difference,
}

/// The caller of an import, after its request has ended.
pub trait ImportCaller: Send + Sync {
    /// Returns the current permissions. Fails if the import must not continue.
    fn authorize(&self) -> BoxFuture<'_, Result<Arc<Permissions>, ServiceError>>;
    fn audit(&self, changes: Vec<DeviceChange>) -> BoxFuture<'_, ()>;
}

/// Whether an error is caused by the cluster, so that the following rows would fail too.
fn is_outage(error: &ServiceError) -> bool {
    error.kind.status().is_server_error()
        && !matches!(error.kind, Kind::Quarantined | Kind::Internal)
}

fn describe(error: &ServiceError) -> String {
    let title = error.kind.title();
    error.detail.as_deref().unwrap_or(title).to_owned()
}

/// Repeats an idempotent step during an outage, and after a concurrent write.
fn retry<'a, T: Send + 'a>(
    step: impl Fn() -> BoxFuture<'a, Result<T, ServiceError>> + Send + Sync + 'a,
) -> BoxFuture<'a, Result<T, ServiceError>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    Box::pin(async move {
        loop {
            let error = match step().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let is_transient = is_outage(&error) || error.kind == Kind::PreconditionFailed;
            if !is_transient || error.kind == Kind::Stopping || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    })
}

fn concurrent_write() -> ServiceError {
    ServiceError::new(Kind::PreconditionFailed)
        .with_detail("concurrent requests keep changing this record: retry")
}

fn internal_error(detail: impl std::fmt::Display) -> ServiceError {
    ServiceError::new(Kind::Internal).with_detail(format!("the import failed: {detail}"))
}
