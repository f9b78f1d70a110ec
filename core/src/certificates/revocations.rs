//! The revocation list: who is refused although the certificate is valid. Every node holds all of it, so it is small: 36 bytes for each certificate.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::CertificateId;
use crate::{ids::DeviceId, time::Timestamp};

/// Most orders that are kept: each stays until what it is about has ended.
pub const ORDERS_MAX: u64 = 500_000;

/// Clocks of nodes differ: so long after its end a certificate is still known to be refused.
const KEPT_LONGER: Duration = Duration::from_hours(24);
/// Authorities date certificates back by up to so long, for devices whose clock is behind.
const BACKDATED: Duration = Duration::from_hours(1);

/// Who is to be refused, or is not any more. Absolute, so that obeying it twice is obeying it once; its form is part of what is
/// stored and of what nodes say to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Refuse this certificate.
    Refuse {
        /// Which.
        id: CertificateId,
        /// Its end: nobody has to remember it for longer.
        until: Timestamp,
    },
    /// Let it in again.
    Admit {
        /// Which.
        id: CertificateId,
        /// Its end; whoever asks need not know it.
        until: Timestamp,
    },
    /// Refuse a device whatever certificate it shows, if that was made before.
    RefuseDevice {
        /// Which.
        device: DeviceId,
        /// Those made since are good.
        made_before: Timestamp,
        /// Not for longer than this.
        until: Timestamp,
    },
    /// Let a device in again with the certificates it has.
    AdmitDevice {
        /// Which.
        device: DeviceId,
        /// Until when it would have been refused; whoever asks need not know it.
        until: Timestamp,
    },
}

impl Order {
    /// The `made_before` that takes in all that was made until now. Certificates know whole seconds, so it is the next one; what
    /// is made is good once that has begun.
    pub fn all_made_until(now: Timestamp) -> Timestamp {
        Timestamp::from_millis(now.seconds().saturating_add(1).saturating_mul(1000))
    }

    /// Whether nobody has to know it any more.
    pub fn is_over(&self, now: Timestamp) -> bool {
        let (Self::Refuse { until, .. }
        | Self::Admit { until, .. }
        | Self::RefuseDevice { until, .. }
        | Self::AdmitDevice { until, .. }) = self;
        is_over(*until, now)
    }
}

/// A certificate that somebody shows.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    /// Which.
    pub id: CertificateId,
    /// Since when it is good.
    pub not_before: Timestamp,
    /// The device it is, by its common name or by what a client with a shared certificate calls itself.
    pub device: &'a DeviceId,
}

/// Why a certificate is refused that is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is revoked, or inactive.
    Certificate,
    /// All certificates of its device that were made before this are.
    Device(Timestamp),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate => f.write_str("the certificate is revoked or inactive"),
            Self::Device(made_before) => write!(
                f,
                "certificates of this device that were issued before {} are revoked",
                made_before.rfc3339()
            ),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ban {
    made_before: Timestamp,
    until: Timestamp,
}

/// All that are refused.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    /// With the second in which they end.
    certificates: BTreeMap<CertificateId, u32>,
    devices: BTreeMap<DeviceId, Ban>,
    /// Counts orders about devices.
    bans: u64,
}

impl Revocations {
    /// Whether both refuse the same.
    #[cfg(test)]
    pub(super) fn same(&self, other: &Self) -> bool {
        self.certificates == other.certificates && self.devices == other.devices
    }

    /// How many certificates are refused by name.
    pub fn certificates(&self) -> usize {
        self.certificates.len()
    }

    /// How many devices are refused with all that they had.
    pub fn devices(&self) -> usize {
        self.devices.len()
    }

    /// What has to be kept of an order: nothing if it is so already. Orders are forgotten when they are over, the first ones
    /// first, and what is left must still come to the same: so what lets somebody in is kept as long as what did not.
    pub fn settled(&self, order: Order) -> Vec<Order> {
        match order {
            Order::Refuse { id, until } => {
                let known = self.certificates.get(&id);
                let is_known = known.is_some_and(|known| *known >= second(until));
                if is_known { Vec::new() } else { vec![order] }
            },
            Order::Admit { id, .. } => {
                let until = self.certificates.get(&id).map(|until| time(*until));
                let admitted = until.map(|until| Order::Admit { id, until });
                admitted.into_iter().collect()
            },
            Order::AdmitDevice { device, .. } => {
                let until = self.devices.get(&device).map(|ban| ban.until);
                let admitted = until.map(|until| Order::AdmitDevice { device, until });
                admitted.into_iter().collect()
            },
            Order::RefuseDevice {
                ref device,
                made_before,
                until,
            } => {
                let ban = Ban { made_before, until };
                match self.devices.get(device) {
                    Some(known) if *known == ban => Vec::new(),
                    Some(known) => {
                        let (device, until) = (device.clone(), known.until);
                        vec![Order::AdmitDevice { device, until }, order]
                    },
                    None => vec![order],
                }
            },
        }
    }

    /// Obeys an order.
    pub fn obey(&mut self, order: Order) {
        match order {
            Order::Refuse { id, until } => {
                let known = self.certificates.entry(id).or_default();
                *known = (*known).max(second(until));
            },
            Order::Admit { id, .. } => drop(self.certificates.remove(&id)),
            Order::RefuseDevice {
                device,
                made_before,
                until,
            } => {
                self.bans += 1;
                self.devices.insert(device, Ban { made_before, until });
            },
            Order::AdmitDevice { device, .. } => {
                self.bans += 1;
                self.devices.remove(&device);
            },
        }
    }

    /// Rises whenever devices are refused, or let in again.
    pub fn bans(&self) -> u64 {
        self.bans
    }

    /// If a device is refused with all that it had: those made before when, and until when.
    pub fn ban(&self, device: &DeviceId) -> Option<(Timestamp, Timestamp)> {
        let ban = self.devices.get(device)?;
        Some((ban.made_before, ban.until))
    }

    /// Whether a certificate is refused by its name.
    pub fn has(&self, id: &CertificateId) -> bool {
        self.certificates.contains_key(id)
    }

    /// Whether a device is refused with all certificates that it had.
    pub fn has_device(&self, device: &DeviceId, now: Timestamp) -> bool {
        self.devices.get(device).is_some_and(|ban| now < ban.until)
    }

    /// Why a certificate lets nobody in, if it does not.
    pub fn refusal(&self, shown: Shown<'_>, now: Timestamp) -> Option<Refusal> {
        if self.has(&shown.id) {
            return Some(Refusal::Certificate);
        }
        let ban = self.devices.get(shown.device)?;
        // One that was dated back was made later than it says, and certificates know whole seconds.
        let made_at = shown.not_before + BACKDATED;
        let is_old = made_at.seconds() < ban.made_before.seconds();
        (is_old && now < ban.until).then_some(Refusal::Device(ban.made_before))
    }

    /// Forgets what has ended.
    pub fn forget(&mut self, now: Timestamp) {
        self.certificates
            .retain(|_, until| !is_over(time(*until), now));
        self.devices.retain(|_, ban| !is_over(ban.until, now));
    }
}

fn is_over(until: Timestamp, now: Timestamp) -> bool {
    until + KEPT_LONGER <= now
}

/// The first second that is not before a time; the last there is stands for all later ones.
fn second(at: Timestamp) -> u32 {
    u32::try_from(at.millis().div_ceil(1000)).unwrap_or(u32::MAX)
}

fn time(second: u32) -> Timestamp {
    Timestamp::from_millis(u64::from(second) * 1000)
}
