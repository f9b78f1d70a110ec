//! MQTT reason codes (MQTT 5.0, 2.4).
//!
//! The broker uses MQTT 5 codes internally. Only this module maps them to older versions.

use crate::packet::PacketKind;

/// A supported MQTT version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtocolVersion {
    /// MQTT 3.1: protocol name `MQIsdp`, level 3.
    V31,
    /// MQTT 3.1.1: level 4.
    V311,
    /// MQTT 5.0: level 5.
    V5,
}

impl ProtocolVersion {
    /// The level byte of CONNECT.
    pub const fn level(self) -> u8 {
        match self {
            Self::V31 => 3,
            Self::V311 => 4,
            Self::V5 => 5,
        }
    }

    /// Whether packets carry properties and every reason code.
    pub const fn is_v5(self) -> bool {
        matches!(self, Self::V5)
    }

    /// Label of this version in metrics and the API.
    pub const fn label(self) -> &'static str {
        match self {
            Self::V31 => "3.1",
            Self::V311 => "3.1.1",
            Self::V5 => "5.0",
        }
    }
}

macro_rules! reason_codes {
    ($($(#[$doc:meta])* $name:ident = $value:literal, $label:literal;)+) => {
        /// A reason code of MQTT 5. Codes below 0x80 are successes.
        ///
        /// The values 0x00, 0x01 and 0x02 mean different things in different packets; [`ReasonCode::GRANTED_QOS0`]
        /// and [`ReasonCode::NORMAL_DISCONNECTION`] are other names for [`ReasonCode::Success`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum ReasonCode {
            $($(#[$doc])* $name = $value,)+
        }

        impl ReasonCode {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The code of a byte, if MQTT 5 defines it.
            pub const fn from_u8(value: u8) -> Option<Self> {
                match value {
                    $($value => Some(Self::$name),)+
                    _ => None,
                }
            }

            /// A short name for logs and reason strings.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)+
                }
            }
        }
    };
}

reason_codes! {
    /// Success, granted QoS 0, or normal disconnection.
    Success = 0x00, "success";
    /// SUBACK: granted QoS 1.
    GrantedQos1 = 0x01, "granted qos 1";
    /// SUBACK: granted QoS 2.
    GrantedQos2 = 0x02, "granted qos 2";
    /// DISCONNECT of a client that wants its will published.
    DisconnectWithWill = 0x04, "disconnect with will";
    /// PUBACK, PUBREC: accepted, but there is no subscriber.
    NoMatchingSubscribers = 0x10, "no matching subscribers";
    /// UNSUBACK: there was no such subscription.
    NoSubscriptionExisted = 0x11, "no subscription existed";
    /// AUTH: another step follows.
    ContinueAuthentication = 0x18, "continue authentication";
    /// AUTH: the client starts re-authentication.
    ReAuthenticate = 0x19, "re-authenticate";
    UnspecifiedError = 0x80, "unspecified error";
    MalformedPacket = 0x81, "malformed packet";
    /// A well-formed packet violates the protocol.
    ProtocolError = 0x82, "protocol error";
    /// Valid, and not accepted by this server.
    ImplementationSpecificError = 0x83, "implementation specific error";
    UnsupportedProtocolVersion = 0x84, "unsupported protocol version";
    ClientIdentifierNotValid = 0x85, "client identifier not valid";
    /// CONNACK: wrong user name or password.
    BadUserNameOrPassword = 0x86, "bad user name or password";
    NotAuthorized = 0x87, "not authorized";
    ServerUnavailable = 0x88, "server unavailable";
    /// Try again later.
    ServerBusy = 0x89, "server busy";
    Banned = 0x8A, "banned";
    ServerShuttingDown = 0x8B, "server shutting down";
    BadAuthenticationMethod = 0x8C, "bad authentication method";
    /// No packet arrived for 1.5 times the keep-alive.
    KeepAliveTimeout = 0x8D, "keep alive timeout";
    /// Another connection of the same client took over.
    SessionTakenOver = 0x8E, "session taken over";
    /// The filter is well-formed but not accepted.
    TopicFilterInvalid = 0x8F, "topic filter invalid";
    /// The topic is well-formed but not accepted.
    TopicNameInvalid = 0x90, "topic name invalid";
    PacketIdentifierInUse = 0x91, "packet identifier in use";
    PacketIdentifierNotFound = 0x92, "packet identifier not found";
    /// More unacknowledged publishes than allowed.
    ReceiveMaximumExceeded = 0x93, "receive maximum exceeded";
    /// A topic alias that is zero or above the maximum.
    TopicAliasInvalid = 0x94, "topic alias invalid";
    /// Larger than the maximum packet size.
    PacketTooLarge = 0x95, "packet too large";
    MessageRateTooHigh = 0x96, "message rate too high";
    QuotaExceeded = 0x97, "quota exceeded";
    AdministrativeAction = 0x98, "administrative action";
    /// The payload does not match its format indicator.
    PayloadFormatInvalid = 0x99, "payload format invalid";
    RetainNotSupported = 0x9A, "retain not supported";
    /// A quality of service above the maximum.
    QosNotSupported = 0x9B, "qos not supported";
    /// Temporary redirect.
    UseAnotherServer = 0x9C, "use another server";
    /// Permanent redirect.
    ServerMoved = 0x9D, "server moved";
    SharedSubscriptionsNotSupported = 0x9E, "shared subscriptions not supported";
    /// Too many connections per second.
    ConnectionRateExceeded = 0x9F, "connection rate exceeded";
    /// Connected for longer than allowed.
    MaximumConnectTime = 0xA0, "maximum connect time";
    SubscriptionIdentifiersNotSupported = 0xA1, "subscription identifiers not supported";
    WildcardSubscriptionsNotSupported = 0xA2, "wildcard subscriptions not supported";
}

impl ReasonCode {
    /// SUBACK: granted QoS 0.
    pub const GRANTED_QOS0: Self = Self::Success;
    /// DISCONNECT: normal, the will is dropped.
    pub const NORMAL_DISCONNECTION: Self = Self::Success;

    /// The byte on the wire in MQTT 5.
    pub const fn value(self) -> u8 {
        self as u8
    }

    pub const fn is_error(self) -> bool {
        self.value() >= 0x80
    }

    /// Returns the CONNACK return code for MQTT 3.1 and 3.1.1 (3.1.1, table 3.1). Errors without an
    /// equivalent become "server unavailable", on which older clients retry.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other codes share one value"
    )]
    pub const fn connack_v3(self) -> u8 {
        match self {
            Self::UnsupportedProtocolVersion => 1,
            Self::ClientIdentifierNotValid => 2,
            Self::BadUserNameOrPassword => 4,
            Self::NotAuthorized | Self::Banned | Self::BadAuthenticationMethod => 5,
            _ if !self.is_error() => 0,
            _ => 3,
        }
    }

    /// The return code of one filter of a SUBACK for MQTT 3.1 and 3.1.1: granted QoS or 0x80.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other codes share one value"
    )]
    pub const fn suback_v3(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::GrantedQos1 => 1,
            Self::GrantedQos2 => 2,
            _ => 0x80,
        }
    }

    /// Returns whether a server may send this code in `packet`.
    pub fn is_allowed_in(self, packet: PacketKind) -> bool {
        self.packets().contains(&packet)
    }

    /// Returns the packets in which a server may send this code (MQTT 5.0, table 2-6, without
    /// client-only uses).
    const fn packets(self) -> &'static [PacketKind] {
        use PacketKind::{
            Auth, ConnAck, Disconnect, PubAck, PubComp, PubRec, PubRel, SubAck, UnsubAck,
        };
        match self {
            Self::Success => &[
                ConnAck, PubAck, PubRec, PubRel, PubComp, SubAck, UnsubAck, Auth, Disconnect,
            ],
            Self::GrantedQos1 | Self::GrantedQos2 => &[SubAck],
            Self::DisconnectWithWill | Self::ReAuthenticate => &[],
            Self::NoMatchingSubscribers => &[PubAck, PubRec],
            Self::NoSubscriptionExisted => &[UnsubAck],
            Self::ContinueAuthentication => &[Auth],
            Self::UnspecifiedError | Self::ImplementationSpecificError | Self::NotAuthorized => {
                &[ConnAck, PubAck, PubRec, SubAck, UnsubAck, Disconnect]
            },
            Self::UnsupportedProtocolVersion
            | Self::ClientIdentifierNotValid
            | Self::BadUserNameOrPassword
            | Self::ServerUnavailable
            | Self::Banned
            // Table 2-6 names DISCONNECT too, and the table of DISCONNECT does not.
            | Self::BadAuthenticationMethod => &[ConnAck],
            Self::MalformedPacket
            | Self::ProtocolError
            | Self::ServerBusy
            | Self::PacketTooLarge
            | Self::RetainNotSupported
            | Self::QosNotSupported
            | Self::UseAnotherServer
            | Self::ServerMoved
            | Self::ConnectionRateExceeded => &[ConnAck, Disconnect],
            Self::ServerShuttingDown
            | Self::KeepAliveTimeout
            | Self::SessionTakenOver
            | Self::ReceiveMaximumExceeded
            | Self::TopicAliasInvalid
            | Self::MessageRateTooHigh
            | Self::AdministrativeAction
            | Self::MaximumConnectTime => &[Disconnect],
            Self::TopicFilterInvalid => &[SubAck, UnsubAck, Disconnect],
            Self::TopicNameInvalid | Self::PayloadFormatInvalid => {
                &[ConnAck, PubAck, PubRec, Disconnect]
            },
            Self::PacketIdentifierInUse => &[PubAck, PubRec, SubAck, UnsubAck],
            Self::PacketIdentifierNotFound => &[PubRel, PubComp],
            Self::QuotaExceeded => &[ConnAck, PubAck, PubRec, SubAck, Disconnect],
            Self::SharedSubscriptionsNotSupported
            | Self::SubscriptionIdentifiersNotSupported
            | Self::WildcardSubscriptionsNotSupported => &[SubAck, Disconnect],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_round_trips() {
        for &code in ReasonCode::ALL {
            assert_eq!(ReasonCode::from_u8(code.value()), Some(code));
        }
        assert_eq!(ReasonCode::ALL.len(), 43);
        assert_eq!(ReasonCode::from_u8(0x03), None);
        assert_eq!(ReasonCode::from_u8(0xA3), None);
    }

    #[test]
    fn older_clients_get_the_codes_they_know() {
        assert_eq!(ReasonCode::Success.connack_v3(), 0);
        assert_eq!(ReasonCode::UnsupportedProtocolVersion.connack_v3(), 1);
        assert_eq!(ReasonCode::ServerBusy.connack_v3(), 3);
        assert_eq!(ReasonCode::NotAuthorized.connack_v3(), 5);
        assert_eq!(ReasonCode::GrantedQos2.suback_v3(), 2);
        assert_eq!(ReasonCode::NotAuthorized.suback_v3(), 0x80);
    }

    /// Checks the table of all codes against the per-packet sections (MQTT 5.0, 3.2.2.2, 3.4.2.1,
    /// 3.5.2.1, 3.6.2.1, 3.7.2.1, 3.9.3, 3.11.3, 3.14.2.1, 3.15.2.1).
    #[test]
    fn each_packet_takes_the_codes_that_its_section_lists() {
        const PUBACK: &[u8] = &[0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99];
        const PUBREL: &[u8] = &[0x00, 0x92];
        let sections: [(PacketKind, &[u8]); 9] = [
            (
                PacketKind::ConnAck,
                &[
                    0x00, 0x80, 0x81, 0x82, 0x83, 0x84, 0x85, 0x86, 0x87, 0x88, 0x89, 0x8A, 0x8C,
                    0x90, 0x95, 0x97, 0x99, 0x9A, 0x9B, 0x9C, 0x9D, 0x9F,
                ],
            ),
            (PacketKind::PubAck, PUBACK),
            (PacketKind::PubRec, PUBACK),
            (PacketKind::PubRel, PUBREL),
            (PacketKind::PubComp, PUBREL),
            (
                PacketKind::SubAck,
                &[
                    0x00, 0x01, 0x02, 0x80, 0x83, 0x87, 0x8F, 0x91, 0x97, 0x9E, 0xA1, 0xA2,
                ],
            ),
            (
                PacketKind::UnsubAck,
                &[0x00, 0x11, 0x80, 0x83, 0x87, 0x8F, 0x91],
            ),
            (
                PacketKind::Disconnect,
                &[
                    0x00, 0x80, 0x81, 0x82, 0x83, 0x87, 0x89, 0x8B, 0x8D, 0x8E, 0x8F, 0x90, 0x93,
                    0x94, 0x95, 0x96, 0x97, 0x98, 0x99, 0x9A, 0x9B, 0x9C, 0x9D, 0x9E, 0x9F, 0xA0,
                    0xA1, 0xA2,
                ],
            ),
            (PacketKind::Auth, &[0x00, 0x18]),
        ];
        for (packet, expected) in sections {
            let allowed = ReasonCode::ALL
                .iter()
                .filter(|code| code.is_allowed_in(packet));
            let allowed: Vec<u8> = allowed.map(|code| code.value()).collect();
            assert_eq!(allowed, expected, "{packet:?}");
        }
        let other_kinds = [PacketKind::Publish, PacketKind::PingResp];
        assert!(
            ReasonCode::ALL
                .iter()
                .all(|code| other_kinds.iter().all(|kind| !code.is_allowed_in(*kind)))
        );
    }

    #[test]
    fn rejections_use_reason_codes_that_their_packet_allows() {
        use crate::{authenticate::AuthError, codec::MalformedCause};
        let errors = [
            AuthError::BadCredentials,
            AuthError::NotAuthorized,
            AuthError::ClientId,
            AuthError::Busy,
            AuthError::Throttled(std::time::Duration::ZERO),
        ];
        for error in errors {
            let code = error.reason();
            assert!(
                code.is_allowed_in(PacketKind::ConnAck),
                "{error:?}: {code:?}"
            );
        }
        for cause in MalformedCause::ALL {
            let in_connect = matches!(
                cause,
                MalformedCause::ProtocolLevel | MalformedCause::ClientId
            );
            let kind = if in_connect {
                PacketKind::ConnAck
            } else {
                PacketKind::Disconnect
            };
            assert!(cause.reason().is_allowed_in(kind), "{cause:?}");
        }
    }
}
