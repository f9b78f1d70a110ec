//! The causes for closing a connection, as reported to metrics, logs and the shard owner.

use umbel_core::device::DisconnectReason;

use crate::reason::ReasonCode;

/// The end of a connection, decided by the driver or by the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Close {
    /// The reason code of the DISCONNECT, if one is sent.
    pub reason: ReasonCode,
    pub cause: CloseCause,
    /// Send DISCONNECT before closing the socket. Applies only to MQTT 5.
    pub send_disconnect: bool,
    /// The client is healthy, and must reconnect only to send a message again.
    pub expects_resend: bool,
}

impl Close {
    /// Closes with a DISCONNECT that carries `reason`.
    pub const fn with_reason(reason: ReasonCode, cause: CloseCause) -> Self {
        Self {
            reason,
            cause,
            send_disconnect: true,
            expects_resend: false,
        }
    }

    /// Rejects a message for now, which MQTT 3.1.1 can do only by closing the connection.
    pub const fn for_resend(reason: ReasonCode, cause: CloseCause) -> Self {
        Self {
            expects_resend: true,
            ..Self::with_reason(reason, cause)
        }
    }

    /// Closes without a DISCONNECT, because the client is gone or has sent its own.
    pub const fn silent(cause: CloseCause) -> Self {
        Self {
            reason: ReasonCode::Success,
            cause,
            send_disconnect: false,
            expects_resend: false,
        }
    }

    /// Closes because of a well-formed packet that violates the protocol.
    pub const fn protocol_error() -> Self {
        Self::with_reason(ReasonCode::ProtocolError, CloseCause::ProtocolError)
    }
}

impl Close {
    /// Returns whether the cause is an error rather than part of the normal lifecycle.
    pub const fn is_fault(self) -> bool {
        !matches!(
            self.cause,
            CloseCause::ClientDisconnect
                | CloseCause::ClientDisconnectWithWill
                | CloseCause::ConnectionLost
                | CloseCause::WebSocketClosed
                | CloseCause::KeepAliveTimeout
                | CloseCause::TakenOver
                | CloseCause::Administrative
                | CloseCause::Refused
                | CloseCause::Abandoned
                | CloseCause::Moved
                | CloseCause::ServerShutdown
        )
    }

    /// Returns the reason for the fleet and for AWS lifecycle events.
    pub const fn disconnect_reason(self) -> DisconnectReason {
        match self.cause {
            CloseCause::ClientDisconnect
            | CloseCause::ClientDisconnectWithWill
            | CloseCause::WebSocketClosed => DisconnectReason::ClientInitiated,
            CloseCause::ConnectionLost | CloseCause::Abandoned | CloseCause::WriteStalled => {
                DisconnectReason::ConnectionLost
            },
            CloseCause::KeepAliveTimeout => DisconnectReason::KeepAliveTimeout,
            CloseCause::MalformedPacket
            | CloseCause::ProtocolError
            | CloseCause::PacketTooLarge
            | CloseCause::TopicAliasInvalid => DisconnectReason::ClientError,
            CloseCause::NotAuthorized | CloseCause::CredentialsExpired => {
                DisconnectReason::AuthError
            },
            CloseCause::RateExceeded | CloseCause::QuotaExceeded => DisconnectReason::Throttled,
            CloseCause::TakenOver => DisconnectReason::DuplicateClientId,
            CloseCause::Administrative => DisconnectReason::ApiInitiated {
                prevent_will: false,
            },
            CloseCause::Refused => DisconnectReason::ApiInitiated { prevent_will: true },
            CloseCause::ServerShutdown | CloseCause::Moved => DisconnectReason::ServerInitiated,
            CloseCause::ServerBusy | CloseCause::ServerError => DisconnectReason::ServerError,
        }
    }
}

macro_rules! causes {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)+) => {
        /// The cause for closing a connection, and the label of `umbel_mqtt_closed_total`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum CloseCause {
            $($(#[$doc])* $name,)+
        }

        impl CloseCause {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Label of this cause in metrics and logs.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)+
                }
            }
        }
    };
}

causes! {
    /// DISCONNECT from the client; no will.
    ClientDisconnect = "client_disconnect",
    /// DISCONNECT 0x04, or with an error code, from the client: the will is due.
    ClientDisconnectWithWill = "client_disconnect_with_will",
    /// The socket ended or failed without a DISCONNECT.
    ConnectionLost = "connection_lost",
    /// The WebSocket was closed by its client without a DISCONNECT: the will is due.
    WebSocketClosed = "websocket_closed",
    /// No packet arrived for 1.5 times the keep-alive.
    KeepAliveTimeout = "keep_alive_timeout",
    MalformedPacket = "malformed_packet",
    /// A well-formed packet violated the protocol.
    ProtocolError = "protocol_error",
    /// A packet above the maximum size.
    PacketTooLarge = "packet_too_large",
    /// A topic alias that is zero, unknown or above the maximum.
    TopicAliasInvalid = "topic_alias_invalid",
    NotAuthorized = "not_authorized",
    /// The client's certificate has expired.
    CredentialsExpired = "credentials_expired",
    RateExceeded = "rate_exceeded",
    /// A quota or queue bound that ends the connection.
    QuotaExceeded = "quota_exceeded",
    /// The client did not read for longer than the write-stall limit.
    WriteStalled = "write_stalled",
    /// A newer connection of the same client took over.
    TakenOver = "taken_over",
    /// An operator requested the disconnect.
    Administrative = "administrative",
    /// The session was opened but could not be served. The client got no successful CONNACK.
    Refused = "refused",
    /// The client left before CONNACK. It never counted as connected, and no will is due.
    Abandoned = "abandoned",
    /// The node is draining its clients to other nodes.
    Moved = "moved",
    ServerShutdown = "server_shutdown",
    /// The node cannot serve this connection now.
    ServerBusy = "server_busy",
    ServerError = "server_error",
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn labels_are_distinct() {
        let labels: BTreeSet<_> = CloseCause::ALL.iter().map(|cause| cause.label()).collect();
        assert_eq!(labels.len(), CloseCause::ALL.len());
    }
}
