//! Classifies the errors of all destinations. Two rules hold: an outage creates no dead letter, and one record stops no sink.

use hyper::StatusCode;
use rdkafka::error::RDKafkaErrorCode as Kafka;
use rumqttc::v5::mqttbytes::v5::PubAckReason as Mqtt;

/// The classification of a delivery error. A batch is split until the error is about one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The destination is unavailable. Retry without limit.
    RetryLater,
    /// The record or the destination is at fault. The record becomes a dead letter only if the destination accepts others.
    Suspect,
    /// The record is at fault.
    DeadLetter,
}

impl ErrorClass {
    /// Classifies an HTTP status other than 2xx.
    pub(crate) const fn from_http(status: StatusCode) -> Self {
        match status.as_u16() {
            300..=399 | 401 | 407 | 408 | 429 | 503 => Self::RetryLater,
            // A firewall can answer 403 to one body, and a proxy 502 to one that crashes its server.
            403..=405 | 410 | 500.. => Self::Suspect,
            _ => Self::DeadLetter,
        }
    }

    /// Classifies a Postgres SQLSTATE.
    pub(crate) fn from_postgres(code: &str) -> Self {
        match (code.get(..2).unwrap_or_default(), code) {
            // A bad value, a constraint, a size limit, or an exception in a trigger.
            ("22" | "23" | "54" | "P0", _) => Self::DeadLetter,
            // Out of memory, a limit such as TimescaleDB's on decompression, or a statement timeout.
            (_, "53200" | "53400" | "57014") => Self::Suspect,
            // Connection, transaction, login, schema, resources, locks, shutdown, or I/O.
            ("08" | "25" | "28" | "3D" | "3F" | "40" | "42" | "53" | "55" | "57" | "58", _) => {
                Self::RetryLater
            },
            _ => Self::Suspect,
        }
    }

    pub(crate) fn from_kafka(code: Kafka) -> Self {
        let record_errors = [
            Kafka::MessageSizeTooLarge,
            Kafka::MessageBatchTooLarge,
            Kafka::InvalidRecord,
        ];
        if record_errors.contains(&code) {
            Self::DeadLetter
        } else {
            Self::RetryLater
        }
    }

    /// `None` if the broker accepted the message.
    pub(crate) const fn from_mqtt(reason: Mqtt) -> Option<Self> {
        match reason {
            Mqtt::Success | Mqtt::NoMatchingSubscribers => None,
            Mqtt::NotAuthorized | Mqtt::TopicNameInvalid | Mqtt::PayloadFormatInvalid => {
                Some(Self::DeadLetter)
            },
            Mqtt::UnspecifiedError
            | Mqtt::ImplementationSpecificError
            | Mqtt::PacketIdentifierInUse
            | Mqtt::QuotaExceeded => Some(Self::Suspect),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_or_a_server_limit_is_never_blamed_on_a_record_at_once() {
        for (status, verdict) in [
            (429, ErrorClass::RetryLater),
            (503, ErrorClass::RetryLater),
            (502, ErrorClass::Suspect),
            (504, ErrorClass::Suspect),
            (422, ErrorClass::DeadLetter),
        ] {
            assert_eq!(
                ErrorClass::from_http(StatusCode::from_u16(status).unwrap()),
                verdict,
                "{status}"
            );
        }
        for (code, verdict) in [
            ("57P01", ErrorClass::RetryLater),
            ("53100", ErrorClass::RetryLater),
            ("53200", ErrorClass::Suspect),
            ("53400", ErrorClass::Suspect),
            ("57014", ErrorClass::Suspect),
            ("22P05", ErrorClass::DeadLetter),
        ] {
            assert_eq!(ErrorClass::from_postgres(code), verdict, "{code}");
        }
    }
}
