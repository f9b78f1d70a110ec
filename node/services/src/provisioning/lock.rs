//! Keeps two holders of bootstrap certificates from enrolling one ID at the same time.

use std::time::Duration;

use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use umbel_actors::{DeviceView, ENROLMENT_LOCK_TIMEOUT, FleetRouter};
use umbel_core::{
    certificates::CertificateId,
    device::EnrollmentDeniedError,
    ids::DeviceId,
    provisioning::{ProvisioningDeniedError, find_superseded},
    time::Timestamp,
};

use crate::{
    Services,
    error::{Kind, ServiceError},
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A lock at the device's shard owner. Dropping it releases the lock.
pub(super) struct EnrolmentLock {
    _release: oneshot::Sender<()>,
}

impl EnrolmentLock {
    /// Waits for another enrollment of the ID, or for the lock of a failed node to expire.
    pub(super) async fn acquire(
        router: &FleetRouter,
        device: &DeviceId,
    ) -> Result<Self, ServiceError> {
        let holder = rand::random();
        // First, so that a canceled request also releases the lock.
        let lock = Self::hold(router.clone(), device.clone(), holder);

        let deadline = Instant::now() + ENROLMENT_LOCK_TIMEOUT + POLL_INTERVAL;
        while !router.try_lock_enrolment(device.clone(), holder).await? {
            if Instant::now() >= deadline {
                let detail = format!("other requests keep provisioning `{device}`: retry");
                return Err(ServiceError::new(Kind::Overloaded).with_detail(detail));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(lock)
    }

    fn hold(router: FleetRouter, device: DeviceId, holder: u64) -> Self {
        let (release, released) = oneshot::channel();
        drop(tokio::spawn(async move {
            tokio::select! {
                _ = released => {},
                _ = router.keep_enrolment_locked(&device, holder) => {},
            }
            router.unlock_enrolment(device, holder).await;
        }));
        Self { _release: release }
    }
}

/// Deactivates the surplus certificates that a lost lock can leave. Fails if `issued` is one of them.
pub(super) async fn keep_one_certificate(
    services: &Services,
    device: &DeviceId,
    before: Option<&DeviceView>,
    issued: CertificateId,
    started_at: Timestamp,
) -> Result<(), ServiceError> {
    if !services.fleet.has_certificates() {
        return Ok(());
    }
    let certificates = services.fleet.certificates_of(device).await?;
    let record = before.map(|view| view.record.as_ref());
    let (has_lost, superseded) = find_superseded(certificates, record, issued, started_at);

    for certificate in superseded {
        tracing::info!(%device, certificate = %certificate.id, "deactivating the certificate of an interrupted enrollment");
        services
            .certificates
            .deactivate_surplus(certificate)
            .await
            .map_err(|error| ServiceError::new(Kind::Overloaded).with_detail(error.to_string()))?;
    }
    if has_lost {
        return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
    }
    Ok(())
}
