//! Chooses one certificate if two enrollments of an ID overlap, because a node paused or failed.

use std::time::Duration;

use crate::{
    certificates::{Certificate, CertificateId, OWNERSHIP_TOKEN_TTL, Status},
    device::{DeviceRecord, ENROLLMENT_ATTRIBUTE},
    time::Timestamp,
};

/// An enrollment signs the certificate before it creates the record. Older ones belong to a deleted device.
const SIGNING_LEAD: Duration = Duration::from_secs(10);

/// Returns whether the enrollment that has `issued` a certificate has lost the ID, and the certificates
/// to deactivate. `record` is the device before that enrollment.
///
/// The later enrollment wins, because it is usually the retry of a device that got no response.
pub fn find_superseded(
    certificates: Vec<Certificate>,
    record: Option<&DeviceRecord>,
    issued: CertificateId,
    started_at: Timestamp,
) -> (bool, Vec<Certificate>) {
    let (own, mut others): (Vec<_>, Vec<_>) = certificates
        .into_iter()
        .filter(|certificate| {
            certificate.status == Status::Active && certificate.is_from_enrollment()
        })
        .partition(|certificate| certificate.id == issued);
    if others.iter().any(|other| other.changed_at > started_at) {
        return (true, own);
    }

    let unmarked = record.filter(|record| {
        !record
            .attributes
            .free_form
            .contains_key(ENROLLMENT_ATTRIBUTE)
    });
    others.retain(|other| {
        other.last_used.is_none()
            && other.changed_at + OWNERSHIP_TOKEN_TTL > started_at
            && unmarked.is_some_and(|record| other.changed_at + SIGNING_LEAD >= record.created_at)
    });
    (false, others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::{ENROLLMENT_ALLOWED, Kind};

    const fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    #[test]
    fn the_later_of_two_overlapping_enrollments_keeps_its_certificate() {
        let certificate = |number, changed_at| Certificate {
            origin: "est".to_owned(),
            changed_at,
            ..Certificate::from_id(CertificateId::new([number; 32]), Status::Active)
        };
        let own = certificate(1, at(201));
        let decide = |other: &Certificate, record: &DeviceRecord| {
            find_superseded(
                vec![other.clone(), own.clone()],
                Some(record),
                own.id,
                at(200),
            )
        };
        let mut record = DeviceRecord::new(Kind::Device, at(100));
        let interrupted = certificate(2, at(99));
        assert_eq!(
            decide(&interrupted, &record),
            (false, vec![interrupted.clone()])
        );
        assert_eq!(
            decide(&certificate(2, at(208)), &record),
            (true, vec![own.clone()])
        );

        let of_deleted_device = certificate(2, at(50));
        assert_eq!(decide(&of_deleted_device, &record), (false, Vec::new()));
        let marker = (
            ENROLLMENT_ATTRIBUTE.to_owned(),
            ENROLLMENT_ALLOWED.to_owned(),
        );
        record.attributes.free_form.extend([marker]);
        assert_eq!(decide(&interrupted, &record), (false, Vec::new()));
    }
}
