//! Why a message, or a part of it, gives nothing.

use thiserror::Error;

use super::{EVENT_BYTES_MAX, METRIC_BYTES_MAX, REPORTS_MAX, ReadingError, json::DEPTH_MAX};
use crate::{ids::DeviceId, json::shown};

/// What is wrong with a message. What it says besides may have been taken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The payload is not what the stream expects.
    #[error("the payload is not {expected}: {cause}")]
    Malformed {
        /// Such as `JSON`.
        expected: &'static str,
        /// What is wrong with it.
        cause: String,
    },
    /// The JSON was invalid, and was read after a repair.
    #[error("the payload has invalid JSON, and only its readable values are kept: {0}")]
    Repaired(String),
    /// It is well formed, and holds nothing that the stream looks for.
    #[error("the payload contains no metric and no event")]
    Empty,
    /// One value is left out.
    #[error("metric `{name}` is ignored: {cause}")]
    Reading {
        /// Its name, or the beginning of it.
        name: String,
        /// Why.
        cause: String,
    },
    /// A rule of a profile cannot do with the message what it says.
    #[error("{0}")]
    Mapping(String),
    /// What lies deeper is left out.
    #[error("values below {DEPTH_MAX} levels of nesting are ignored")]
    TooDeep,
    /// The rest is left out.
    #[error("a message can produce at most {REPORTS_MAX} reports: the rest is ignored")]
    TooManyReports,
    /// The time of arrival is taken instead.
    #[error(
        "`{0}` is not a time in the last 400 days or the next five minutes, in RFC 3339 or Unix time: the time of arrival is used"
    )]
    Time(String),
    /// The event is left out.
    #[error(
        "the event is ignored: its kind must be a string of 1 to {METRIC_BYTES_MAX} bytes, and its data at most {EVENT_BYTES_MAX} bytes"
    )]
    Event,
    /// Nothing says whose values these are.
    #[error("no device is named: {0}")]
    NoDevice(&'static str),
    /// What names the device cannot be the name of one.
    #[error(
        "`{0}` is not a valid device ID, which must have 1 to 128 characters of a-z A-Z 0-9 : _ -"
    )]
    DeviceId(String),
    /// The payload names a device that its publisher may not speak for.
    #[error(
        "the publisher has no permission to report for `{0}`: its policy must allow publishing to `umbel/devices/{0}/telemetry`"
    )]
    NotAuthorized(DeviceId),
    /// The metadata of controllers does not say what the message means.
    #[error("{message}")]
    Metadata {
        /// Metric label for the missing kind of metadata.
        label: &'static str,
        message: String,
    },
}

impl DecodeError {
    pub(crate) fn malformed(expected: &'static str, cause: impl std::fmt::Display) -> Self {
        // Parsers quote what they found, which may be as long as the payload.
        let cause = cause.to_string().chars().take(200).collect();
        Self::Malformed { expected, cause }
    }

    pub(super) fn reading(name: &str, cause: impl std::fmt::Display) -> Self {
        Self::Reading {
            name: shown(name),
            cause: cause.to_string(),
        }
    }
}

/// The first thing that was wrong with a message. The others are not even put into words: there may be thousands.
#[derive(Debug, Default)]
pub(super) struct Flaw(pub(super) Option<DecodeError>);

impl Flaw {
    pub(super) fn note(&mut self, error: impl FnOnce() -> DecodeError) {
        self.0.get_or_insert_with(error);
    }

    /// Notes it if a reading was not taken.
    pub(super) fn check(&mut self, name: &str, pushed: Result<(), ReadingError>) {
        if let Err(cause) = pushed {
            self.note(|| DecodeError::reading(name, cause));
        }
    }
}
