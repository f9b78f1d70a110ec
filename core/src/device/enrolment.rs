//! Decides whether a device with only a bootstrap certificate may get its own certificate.
//!
//! The holder of a bootstrap certificate can claim any device ID. Each ID can therefore enroll only
//! once, unless an operator allows it again.

use serde_json::json;
use thiserror::Error;

use super::{Attributes, AttributesError, input::Admission, record::DeviceRecord};
use crate::time::Timestamp;

/// The attribute that records when and with which key a device enrolled, or that it may enroll
/// again.
pub const ENROLLMENT_ATTRIBUTE: &str = "enrolment";
/// The value that an operator sets to allow re-enrollment, for example after a repair.
pub const ENROLLMENT_ALLOWED: &str = "allowed";
/// Upper bound on the length of the attribute's value.
const MARKER_BYTES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum EnrollmentDeniedError {
    #[error(
        "only listed devices are admitted, and this device is not registered: register it first"
    )]
    Unlisted,
    #[error(
        "a device with this name has enrolled or connected before; to let it enroll again, set its attribute \
         `{ENROLLMENT_ATTRIBUTE}` to `{ENROLLMENT_ALLOWED}`"
    )]
    Taken,
}

impl Attributes {
    /// Whether an operator has allowed the device to enroll again.
    pub fn may_enroll_again(&self) -> bool {
        let marker = self.free_form.get(ENROLLMENT_ATTRIBUTE);
        marker.is_some_and(|marker| marker == ENROLLMENT_ALLOWED)
    }

    /// Whether a claim certificate may use the ID beside other credentials: the device may enroll, or
    /// this certificate has enrolled it.
    pub fn admits_replacement(&self, certificate_id: &str) -> bool {
        self.may_enroll_again() || self.marker_key() == Some(&replacement_key_id(certificate_id))
    }

    /// Fails if the attributes leave no room to record an enrollment.
    pub fn check_marker_fits(&self) -> Result<(), AttributesError> {
        let patch = json!({ "attributes": { ENROLLMENT_ATTRIBUTE: "0".repeat(MARKER_BYTES_MAX) } });
        self.patched(&patch.to_string().into()).map(drop)
    }

    fn marker_key(&self) -> Option<&str> {
        Some(self.free_form.get(ENROLLMENT_ATTRIBUTE)?.split_once(' ')?.1)
    }
}

/// Takes the place of the key ID in the marker if a claim over MQTT has used up [`ENROLLMENT_ALLOWED`].
pub fn replacement_key_id(claim_certificate_id: &str) -> String {
    format!("claim:{claim_certificate_id:.16}")
}

/// Checks whether a device may enroll.
pub fn check_enrollment(
    record: Option<&DeviceRecord>,
    admission: Admission,
) -> Result<(), EnrollmentDeniedError> {
    let Some(record) = record else {
        return match admission {
            Admission::Open => Ok(()),
            Admission::Listed => Err(EnrollmentDeniedError::Unlisted),
        };
    };
    if !admission.admits(record) {
        return Err(EnrollmentDeniedError::Unlisted);
    }

    let marker = record
        .attributes
        .free_form
        .get(ENROLLMENT_ATTRIBUTE)
        .map(String::as_str);
    match marker {
        Some(ENROLLMENT_ALLOWED) => Ok(()),
        Some(_) => Err(EnrollmentDeniedError::Taken),
        None if record.version_number.is_some() || record.is_in_service_anywhere() => {
            Err(EnrollmentDeniedError::Taken)
        },
        None => Ok(()),
    }
}

/// Returns the attribute value for an enrolled device. `key_id` identifies its certificate's key, if
/// known.
pub fn enrollment_marker(now: Timestamp, key_id: &str) -> String {
    format!("{} {key_id}", now.rfc3339()).trim_end().to_owned()
}

/// Whether a device enrolled with this key.
pub fn enrolled_with(record: &DeviceRecord, key_id: &str) -> bool {
    !key_id.is_empty() && record.attributes.marker_key() == Some(key_id)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Kind, VersionNumber},
        *,
    };

    #[test]
    fn an_id_enrolls_once_unless_an_operator_allows_it_again() {
        assert_eq!(check_enrollment(None, Admission::Open), Ok(()));
        let unlisted_error = Err(EnrollmentDeniedError::Unlisted);
        assert_eq!(check_enrollment(None, Admission::Listed), unlisted_error);
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        assert_eq!(
            check_enrollment(Some(&record), Admission::Listed),
            unlisted_error
        );
        record.listed = true;
        assert_eq!(check_enrollment(Some(&record), Admission::Listed), Ok(()));

        let taken_error = Err(EnrollmentDeniedError::Taken);
        record.version_number = Some(VersionNumber::default());
        assert_eq!(
            check_enrollment(Some(&record), Admission::Open),
            taken_error
        );

        let mut check_with = |value: &str| {
            let attributes = &mut record.attributes.free_form;
            drop(attributes.insert(ENROLLMENT_ATTRIBUTE.to_owned(), value.to_owned()));
            check_enrollment(Some(&record), Admission::Open)
        };
        assert_eq!(check_with(ENROLLMENT_ALLOWED), Ok(()));
        assert_eq!(check_with("2026-12-24T12:00:00Z"), taken_error);
    }

    #[test]
    fn a_device_that_uses_only_https_keeps_its_id() {
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        record.last_seen = Some(Timestamp::default());
        assert_eq!(
            check_enrollment(Some(&record), Admission::Open),
            Err(EnrollmentDeniedError::Taken)
        );
    }

    #[test]
    fn a_device_that_enrolled_is_known_by_its_key() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let mut record = DeviceRecord::new(Kind::Device, now);
        let mut note = |note: String| {
            record
                .attributes
                .free_form
                .insert(ENROLLMENT_ATTRIBUTE.to_owned(), note);
            ["", "5b0c", "other"].map(|key| enrolled_with(&record, key))
        };
        assert_eq!(note(enrollment_marker(now, "5b0c")), [false, true, false]);
        assert_eq!(note(enrollment_marker(now, "")), [false; 3]);
        assert_eq!(note(ENROLLMENT_ALLOWED.to_owned()), [false; 3]);
    }
}
