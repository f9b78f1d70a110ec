//! Whether a device that can show no more than what its maker put into it gets a certificate of its own.
//!
//! Whoever has such a certificate can name any device, so a name is given once: not to somebody else who comes later, unless
//! an operator allows it.

use thiserror::Error;

use super::{input::Admission, record::DeviceRecord};
use crate::time::Timestamp;

/// The attribute of a device that says when it got its certificate and for which key, or that it may have another one.
pub const ENROLMENT: &str = "enrolment";
/// What an operator writes there to let a device enrol again, as after a repair.
pub const ENROLMENT_ALLOWED: &str = "allowed";

/// Why a device gets no certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotEnrolled {
    /// Only listed devices are admitted.
    #[error(
        "only listed devices are admitted, and this device is not registered: register it first"
    )]
    Unlisted,
    /// It has one, or somebody with this name has connected.
    #[error(
        "a device with this name has enrolled or connected before; to let it enroll again, set its attribute \
         `{ENROLMENT}` to `{ENROLMENT_ALLOWED}`"
    )]
    Taken,
}

/// Judges a device by its record, if there is one.
pub fn may_enrol(record: Option<&DeviceRecord>, admission: Admission) -> Result<(), NotEnrolled> {
    let Some(record) = record else {
        return match admission {
            Admission::Open => Ok(()),
            Admission::Listed => Err(NotEnrolled::Unlisted),
        };
    };
    if !admission.admits(record) {
        return Err(NotEnrolled::Unlisted);
    }
    let said = record.attributes.free.get(ENROLMENT).map(String::as_str);
    match said {
        Some(ENROLMENT_ALLOWED) => Ok(()),
        Some(_) => Err(NotEnrolled::Taken),
        None if record.version_number.is_some() => Err(NotEnrolled::Taken),
        None => Ok(()),
    }
}

/// What is written down of a device that enrolled. `key` names the key of its certificate, if that is known.
pub fn enrolment_note(now: Timestamp, key: &str) -> String {
    format!("{} {key}", now.rfc3339()).trim_end().to_owned()
}

/// Whether a device enrolled with this key.
pub fn enrolled_with(record: &DeviceRecord, key: &str) -> bool {
    let note = record.attributes.free.get(ENROLMENT);
    let noted = note.and_then(|note| note.split_once(' '));
    noted.is_some_and(|(_, noted)| !key.is_empty() && noted == key)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Kind, VersionNumber},
        *,
    };

    #[test]
    fn a_name_is_given_once_unless_an_operator_allows_it_again() {
        assert_eq!(may_enrol(None, Admission::Open), Ok(()));
        let unlisted = Err(NotEnrolled::Unlisted);
        assert_eq!(may_enrol(None, Admission::Listed), unlisted);
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        assert_eq!(may_enrol(Some(&record), Admission::Listed), unlisted);
        record.listed = true;
        assert_eq!(may_enrol(Some(&record), Admission::Listed), Ok(()));
        let taken = Err(NotEnrolled::Taken);
        record.version_number = Some(VersionNumber::default());
        assert_eq!(may_enrol(Some(&record), Admission::Open), taken);
        let mut say = |word: &str| {
            let said = &mut record.attributes.free;
            drop(said.insert(ENROLMENT.to_owned(), word.to_owned()));
            may_enrol(Some(&record), Admission::Open)
        };
        assert_eq!(say(ENROLMENT_ALLOWED), Ok(()));
        assert_eq!(say("2026-12-24T12:00:00Z"), taken);
    }

    #[test]
    fn a_device_that_enrolled_is_known_by_its_key() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let mut record = DeviceRecord::new(Kind::Device, now);
        let mut note = |note: String| {
            record.attributes.free.insert(ENROLMENT.to_owned(), note);
            ["", "5b0c", "other"].map(|key| enrolled_with(&record, key))
        };
        assert_eq!(note(enrolment_note(now, "5b0c")), [false, true, false]);
        assert_eq!(note(enrolment_note(now, "")), [false; 3]);
        assert_eq!(note(ENROLMENT_ALLOWED.to_owned()), [false; 3]);
    }
}
