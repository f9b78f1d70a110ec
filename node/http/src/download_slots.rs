//! Limits the concurrent downloads of a listener, by device, URL and address.

use std::{
    collections::HashSet,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use umbel_actors::{LoadShedder, metrics::quota_exceeded};
use umbel_core::{artifacts::urls::SignedPath, overload::Cause, quota::Quota};
use umbel_services::{
    access::{Requester, Reserve, Share, Shares, address_key},
    artifacts::DeviceTag,
};

use crate::{
    limits::Limits,
    problem::{Kind, Problem},
    server::{ClientAddress, ConnectionHandle},
};

/// Concurrent downloads of one listener. They leave most of its connections to the API.
const DOWNLOADS_MAX: usize = 256;
/// Multiplies the quota for a URL without a device, which many devices at one address may share.
const SHARED_URL_FACTOR: usize = 8;
/// Small ranges free their slots quickly, so a short wait avoids most rejections.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Slots {
    permits: Arc<Semaphore>,
    device_shares: Shares,
    url_shares: Shares,
    /// Covers all URLs without a device.
    address_shares: Shares,
    /// The oldest first.
    active: Mutex<Vec<Weak<Slot>>>,
    device_quota: usize,
    stall_timeout: Duration,
    shedder: LoadShedder,
}

pub(crate) struct Slot {
    device: Option<DeviceTag>,
    connection: Option<ConnectionHandle>,
    last_progress_at: Mutex<Instant>,
    _shares: Vec<Share>,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    pub(crate) fn record_progress(&self) {
        *self.last_progress_at.lock() = Instant::now();
    }
}

/// The owner of a download quota.
#[derive(Clone)]
pub(crate) struct Holder {
    pub(crate) requester: Requester,
    address: Requester,
    device: Option<DeviceTag>,
}

impl Holder {
    pub(crate) fn new(
        path: &SignedPath,
        device: Option<DeviceTag>,
        address: Option<&ClientAddress>,
    ) -> Self {
        let requester = |name: String| Requester {
            is_end_user: false,
            name: Some(name.into()),
            reserve: Reserve::None,
        };

        let address = address.map_or_default(|ClientAddress(ip)| address_key(*ip));
        let name = device.map_or_else(
            || {
                format!(
                    "the download URL {}/{} at {address}",
                    path.artifact, path.expires
                )
            },
            |tag| format!("the device whose URL signatures start with {tag:016x}"),
        );

        Self {
            requester: requester(name),
            address: requester(format!("client {address}")),
            device,
        }
    }
}

impl Slots {
    pub(crate) fn new(limits: &Limits) -> Self {
        let total_slots = DOWNLOADS_MAX.min(limits.connections_max.div_ceil(2));
        let address_quota = total_slots.div_ceil(2);
        let device_quota = limits.quotas.downloads.min(address_quota);
        Self {
            permits: Arc::new(Semaphore::new(total_slots)),
            device_shares: Shares::new(Quota::Downloads, device_quota),
            url_shares: Shares::new(
                Quota::Downloads,
                address_quota.min(device_quota * SHARED_URL_FACTOR),
            ),
            address_shares: Shares::new(Quota::Downloads, address_quota),
            active: Mutex::default(),
            device_quota,
            stall_timeout: limits.write_timeout,
            shedder: limits.shedder.clone(),
        }
    }

    pub(crate) async fn acquire(
        &self,
        holder: &Holder,
        connection: Option<ConnectionHandle>,
    ) -> Result<Arc<Slot>, Problem> {
        self.evict_abandoned(holder.device);
        let shares = if holder.device.is_some() {
            vec![self.device_shares.wait(&holder.requester).await?]
        } else {
            let url_share = self.url_shares.wait(&holder.requester).await?;
            let address_share = self.address_shares.wait(&holder.address).await?;
            vec![url_share, address_share]
        };
        let Ok(Ok(permit)) = timeout(SLOT_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await
        else {
            self.shedder.record(Cause::HttpLimit, 1);
            return Err(Problem::new(Kind::Overloaded)
                .with_detail("this node serves too many downloads: retry"));
        };

        let slot = Arc::new(Slot {
            device: holder.device,
            connection,
            last_progress_at: Mutex::new(Instant::now()),
            _shares: shares,
            _permit: permit,
        });
        self.active.lock().push(Arc::downgrade(&slot));
        Ok(slot)
    }

    /// Ends one stalled download if the caller would get no slot otherwise.
    ///
    /// Socket buffers make a slow reader look stalled too. A download therefore counts as abandoned only if its device
    /// has sent a later request.
    fn evict_abandoned(&self, caller: Option<DeviceTag>) {
        let mut active = self.active.lock();
        active.retain(|slot| slot.strong_count() > 0);
        let newest_first = || active.iter().rev().filter_map(Weak::upgrade);
        let is_at_quota = caller.is_some()
            && newest_first().filter(|slot| slot.device == caller).count() >= self.device_quota;
        if !is_at_quota && self.permits.available_permits() > 0 {
            return;
        }

        let mut seen_devices: HashSet<DeviceTag> = caller.into_iter().collect();
        let abandoned = newest_first()
            .filter(|slot| !is_at_quota || slot.device == caller)
            .filter(|slot| {
                slot.device
                    .is_some_and(|device| !seen_devices.insert(device))
            })
            .min_by_key(|slot| *slot.last_progress_at.lock())
            .filter(|slot| slot.last_progress_at.lock().elapsed() >= self.stall_timeout);
        if let Some(slot) = abandoned
            && let Some(connection) = &slot.connection
        {
            active.retain(|other| other.as_ptr() != Arc::as_ptr(&slot));
            connection.evict();
            quota_exceeded(Quota::Downloads);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use umbel_core::ids::Name;

    use super::*;

    /// Starts a download that stalls until its connection is closed.
    async fn start(slots: &Slots, device: Option<DeviceTag>, expires: u64) -> bool {
        let path = SignedPath {
            artifact: Name::parse("v2").unwrap(),
            expires,
            signature: String::new(),
        };
        let holder = Holder::new(&path, device, Some(&ClientAddress([192, 0, 2, 1].into())));
        let connection = ConnectionHandle::detached();
        let Ok(slot) = slots.acquire(&holder, Some(connection.clone())).await else {
            return false;
        };
        drop(tokio::spawn(async move {
            connection.evicted().await;
            drop(slot);
        }));
        true
    }

    async fn fill(slots: &Slots, device: Option<DeviceTag>, expires: u64) -> usize {
        let mut count = 0;
        while start(slots, device, expires).await {
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn one_device_url_or_address_leaves_slots_for_others() {
        let slots = Slots::new(&Limits::default());
        assert_eq!(fill(&slots, Some(1), 1).await, 8);
        assert_eq!(fill(&slots, Some(1), 2).await, 0);
        for (expires, expected) in [(1, 64), (2, 64), (3, 0)] {
            assert_eq!(fill(&slots, None, expires).await, expected);
        }
        assert_eq!(fill(&slots, Some(2), 1).await, 8);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_downloads_yield_their_slots_but_each_device_keeps_its_latest() {
        let slots = Slots::new(&Limits::default());
        for _ in 0..20 {
            assert!(start(&slots, Some(0), 1).await);
            advance(slots.stall_timeout).await;
        }
        for device in 1..256 {
            assert!(start(&slots, Some(device), 1).await);
        }

        advance(slots.stall_timeout).await;
        assert!(!start(&slots, Some(256), 1).await);
        assert!(start(&slots, Some(1), 1).await);
    }
}
