//! `[[listener]]`, as serde reads it.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{
    schema::{self, choices, entry},
    units::Size,
};

choices! {
    /// Transport of the listener.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ListenerKind {
        /// MQTT over plain TCP.
        Tcp,
        /// MQTT over TLS.
        Tls,
        /// MQTT over WebSocket.
        Ws,
        /// MQTT over WebSocket with TLS.
        Wss,
        /// MQTT, WebSocket and the AWS HTTPS APIs on one TLS port, like port 443 of AWS. Needs the identity `registered-certificate`.
        Alpn,
    }
}

choices! {
    /// Authentication method of the listener.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Identity {
        /// The common name of the client certificate is the device ID. The client ID must match it.
        Certificate,
        /// Many devices share one certificate. The client ID is the device ID.
        SharedCertificate,
        /// The client ID is the device ID, without authentication. Only clients on the node's machine can connect.
        ClientId,
        /// Apps authenticate with a user name and password, from `[[user]]` or from the catalog.
        Password,
        /// No authentication. Every client has all MQTT permissions. Only clients on the node's machine can connect.
        Anonymous,
        /// Like `certificate`, and also accepts registered certificates from any issuer. On the kind `alpn`, clients without a
        /// certificate authenticate as with `authorizer`.
        RegisteredCertificate,
        /// An authorizer in the catalog authenticates the client. Over WebSocket, a URL signed with an API token also works.
        Authorizer,
    }
}

entry! {
    /// An MQTT listener.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct Listener {
        /// Name of the listener in logs and metrics.
        pub(super) name: String,
        /// Transport of the listener.
        pub(super) kind: ListenerKind,
        /// Listen address.
        pub(super) bind: SocketAddr,
        /// Authentication method of the listener.
        pub(super) identity: Identity,
        /// Common names of the shared certificates (identity `shared-certificate`). Any other certificate from the CA belongs to
        /// one device and cannot act for other devices.
        #[serde(default)]
        pub(super) certificates: Vec<String>,
        /// Name of the authorizer for clients that name none (identity `authorizer`, or kind `alpn`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(super) authorizer: Option<String>,
        /// Expect a PROXY protocol header (version 1 or 2) from a load balancer.
        #[serde(default)]
        pub(super) proxy_protocol: bool,
        /// Maximum payload of a sent TLS record, 512B to 16KiB. For devices that have a receive buffer below 16 KiB and do not
        /// negotiate a smaller record size.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(super) tls_record_max: Option<Size>,
        /// Allowed browser origins (WebSocket only). Empty allows only the same origin, `localhost` allows pages from this
        /// machine, and `*` allows all. On the kind `alpn`, empty allows all.
        #[serde(default)]
        pub(super) origins: Vec<String>,
    }
}

impl Listener {
    /// The listener of a node that has no configuration file.
    pub(super) fn loopback_default() -> Self {
        Self {
            name: "mqtt".to_owned(),
            kind: ListenerKind::Tcp,
            bind: SocketAddr::from(([127, 0, 0, 1], 1883)),
            identity: Identity::Anonymous,
            certificates: Vec::new(),
            proxy_protocol: false,
            authorizer: None,
            tls_record_max: None,
            origins: Vec::new(),
        }
    }
}
