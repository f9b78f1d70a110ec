//! Keeps two holders of bootstrap certificates from enrolling one ID at the same time.

use std::time::Duration;

use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use umbel_actors::{ENROLMENT_LOCK_TIMEOUT, FleetRouter};
use umbel_core::{
    certificates::{Certificate, CertificateId},
    device::EnrollmentDeniedError,
    ids::DeviceId,
    provisioning::{ProvisioningDeniedError, is_overtaken},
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

/// Deactivates the `issued` certificate and fails if another enrollment has taken over an expired lock.
/// That one wins, because it is usually the retry of a device that got no response.
pub(super) async fn check_not_overtaken(
    services: &Services,
    device: &DeviceId,
    before: &[Certificate],
    issued: CertificateId,
) -> Result<(), ServiceError> {
    let after = services.fleet.certificates_of(device).await?;
    if !is_overtaken(before, &after, issued) {
        return Ok(());
    }

    if let Some(certificate) = after
        .into_iter()
        .find(|certificate| certificate.id == issued)
    {
        tracing::info!(%device, certificate = %issued, "deactivating the certificate of an overtaken enrollment");
        let result = services.certificates.deactivate_surplus(certificate).await;
        result
            .map_err(|error| ServiceError::new(Kind::Overloaded).with_detail(error.to_string()))?;
    }
    Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into())
}
