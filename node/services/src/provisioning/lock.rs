//! Keeps two holders of bootstrap certificates from enrolling one ID at the same time.

use std::time::Duration;

use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};
use umbel_actors::{ENROLMENT_LOCK_TIMEOUT, FleetRouter};
use umbel_core::ids::DeviceId;

use crate::error::{Kind, ServiceError};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A lock at the device's shard owner. Dropping it releases the lock.
pub(super) struct EnrolmentLock {
    router: FleetRouter,
    device: DeviceId,
    holder: u64,
}

impl EnrolmentLock {
    /// Waits for another enrollment of the ID, or for the lock of a failed node to expire.
    pub(super) async fn acquire(
        router: &FleetRouter,
        device: &DeviceId,
    ) -> Result<Self, ServiceError> {
        let lock = Self {
            router: router.clone(),
            device: device.clone(),
            holder: rand::random(),
        };

        let deadline = Instant::now() + ENROLMENT_LOCK_TIMEOUT + POLL_INTERVAL;
        while !router
            .try_lock_enrolment(device.clone(), lock.holder)
            .await?
        {
            if Instant::now() >= deadline {
                let detail = format!("other requests keep provisioning `{device}`: retry");
                return Err(ServiceError::new(Kind::Overloaded).with_detail(detail));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(lock)
    }
}

impl Drop for EnrolmentLock {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let router = self.router.clone();
        let device = self.device.clone();
        let holder = self.holder;
        drop(runtime.spawn(async move { router.unlock_enrolment(device, holder).await }));
    }
}
