//! What was written: the file's sections as serde reads them. Every key has its default here and its meaning in
//! its doc, which `umbel config reference` prints.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{
    schema::{self, choices, entry, section},
    units::{Bind, Size, Span, Words},
};

/// The whole file, and what it says of itself.
macro_rules! file {
    ($($section:ident: $type:ty,)*) => {
        /// The whole file.
        #[derive(Clone, Debug, Default, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub(super) struct Raw { $(pub(super) $section: $type,)* }

        /// Every section, in the order in which people read them.
        pub(super) const SECTIONS: &[schema::Described] = &[$(schema::Described::of::<$type>(stringify!($section)),)*];
    };
}

file! {
    node: Node,
    cluster: Cluster,
    mqtt: Mqtt,
    shadow: Shadow,
    actors: Actors,
    devices: Devices,
    configurations: Configurations,
    audit: Audit,
    quotas: super::quotas::Quotas,
    storage: Storage,
    history: super::history::History,
    events: super::events::Events,
    media: super::events::Media,
    faces: super::events::Faces,
    tls: Tls,
    http: Http,
    monitoring: super::monitoring::Monitoring,
    api: Api,
    oidc: Oidc,
    aws: Aws,
    provisioning: Provisioning,
    cameras: super::cameras::Cameras,
    f2_certificates: super::f2_certificates::F2Certificates,
    policy: Policy,
    log: Log,
    listener: Vec<Listener>,
    user: Vec<User>,
}

const fn seconds(n: u64) -> Span {
    Span(std::time::Duration::from_secs(n))
}

const fn kib(n: u64) -> Size {
    Size(n << 10)
}

section!(
    /// This process.
    Node {
        /// This node's number, if it is alone. In a cluster `umbel cluster init` and `join` decide it, once.
        id: Option<u64> = None,
        /// Where the log, the state and what `umbel dev` makes are kept.
        data_dir: PathBuf = PathBuf::from("/var/lib/umbel"),
        /// The file that the password of the first user is written to, instead of to the log.
        admin_password_file: Option<PathBuf> = None,
        /// If this file is not there, a token `aws` of the first user is made and written to it, as `~/.aws/credentials` has keys.
        aws_credentials_file: Option<PathBuf> = None,
        /// Longest time from SIGTERM to the end.
        drain: Span = seconds(30),
        /// Sessions sent to other nodes in a second, when an operator drains this node.
        drain_rate: u32 = 500,
    }
);

choices! {
    /// What a node does for its cluster.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum NodeRole {
        /// It may vote on who belongs to the cluster and who keeps which shard.
        Voter,
        /// It keeps copies of shards and owns some.
        Shards,
        /// It takes connections of clients.
        Gateway,
    }
}

section!(
    /// The other nodes, and how they are spoken to.
    Cluster {
        /// Number of shards; fixed when the cluster is created.
        shards: u16 = 64,
        /// Where other nodes reach this one (TCP, mutual TLS); none = a cluster of one that listens for nobody.
        bind: Option<SocketAddr> = None,
        /// Address of `bind` as others see it, if it is another one: `host:port` or `host`.
        advertise: Option<String> = None,
        /// Where gossip of other nodes arrives (UDP); none = the address and port of `bind`.
        gossip_bind: Option<SocketAddr> = None,
        /// Nodes to ask first for all others: `host:port` of their `bind`. A name may stand for many addresses.
        seeds: Vec<String> = Vec::new(),
        /// Failure domain: copies of a shard are spread over zones.
        zone: String = String::new(),
        /// What this node does: any of voter, shards, gateway.
        roles: Vec<NodeRole> = vec![NodeRole::Voter, NodeRole::Shards, NodeRole::Gateway],
        /// `host:port` that clients are pointed to when another node sends them here (MQTT 5 server reference).
        gateway_address: Option<String> = None,
        /// How often the owner of a shard says that it is there.
        heartbeat: Span = Span(std::time::Duration::from_millis(150)),
        /// A silent owner is replaced after a random time from here …
        election_min: Span = Span(std::time::Duration::from_millis(450)),
        /// … to here, once its lease is over. The same on all nodes: a lease lasts no longer than the shortest.
        election_max: Span = Span(std::time::Duration::from_millis(900)),
        /// Entries of a shard's log after which a snapshot replaces it.
        snapshot_entries: u64 = 20_000,
        /// Bytes of a shard's log after which a snapshot replaces it: bounds what a restart may have to replay.
        snapshot_bytes: Size = kib(32 << 10),
        /// Shards that may move at the same time.
        transfers_max: usize = 4,
        /// How long a node keeps accepting clients while the meta group has no leader but shards do.
        leaderless_max: Span = seconds(24 * 3600),
    }
);

section!(
    /// Limits of MQTT connections and sessions.
    Mqtt {
        /// Largest packet accepted and announced.
        max_packet_size: Size = kib(160),
        /// Largest CONNECT accepted: client id, will, user name, password or token, and properties together.
        max_connect_size: Size = kib(64),
        /// Most connections of this node.
        max_connections: usize = 18_000,
        /// Most connections without a CONNECT so far, all clients together.
        half_open_max: usize = 4096,
        /// Most connections without a CONNECT so far from one address.
        half_open_per_address_max: usize = 1024,
        /// Longest PROXY header, TLS handshake and WebSocket handshake, each. Small devices need 30 s for TLS.
        handshake_timeout: Span = seconds(60),
        /// Longest time from there to a complete CONNECT.
        connect_timeout: Span = seconds(30),
        /// How long a client may take nothing of what waits for it before it is disconnected.
        write_timeout: Span = seconds(20),
        /// Longest keep-alive; 0 from a client means this. `0s`: whatever clients ask for.
        keep_alive_max: Span = seconds(1200),
        /// Longest session expiry.
        session_expiry_max: Span = seconds(7 * 24 * 3600),
        /// QoS 1 and 2 messages a client may have unacknowledged.
        receive_maximum: u16 = 100,
        /// Topic aliases a client may use.
        topic_alias_maximum: u16 = 16,
        /// Subscriptions of one session.
        subscriptions_max: usize = 10_000,
        /// Sessions kept by this node, connected or not.
        sessions_max: usize = 200_000,
        /// Longest topic or filter, in bytes.
        topic_bytes_max: usize = 1024,
        /// Levels of a topic or filter, 128 at most.
        topic_levels_max: usize = 32,
        /// How often the numbers below `$SYS/broker` are published to those who subscribe; `0s`: never.
        sys_interval: Span = seconds(10),
        /// Messages waiting in one session.
        queue_messages_max: usize = 10_000,
        /// Bytes waiting in one session.
        queue_bytes_max: Size = kib(1024),
        /// Retained messages of this node.
        retained_messages_max: usize = 1_000_000,
        /// Bytes of retained messages of this node.
        retained_bytes_max: Size = kib(256 << 10),
    }
);

section!(
    /// Limits of shadow documents.
    Shadow {
        /// Largest merged document: desired and reported together, minified.
        max_document_size: Size = kib(8),
        /// Deepest nesting below a section.
        max_depth: usize = 8,
        /// Whether a device gets its current delta when it subscribes to its own delta topic. AWS IoT Core does not send it.
        delta_on_subscribe: bool = false,
    }
);

section!(
    /// Device actors.
    Actors {
        /// How long an idle actor keeps its shadow hot; `0s` = for ever.
        sleep_after: Span = seconds(30),
        /// Most actors awake at once.
        awake_max: usize = 10_000,
        /// How long the devices of a lost gateway stay `stale` before they are `offline`.
        reconnect_grace: Span = seconds(30),
    }
);

choices! {
    /// Which devices may connect.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Admission {
        /// A device record is made at the first accepted connection.
        #[default]
        Open,
        /// Only devices that were registered before.
        Listed,
    }
}

section!(
    /// The registry.
    Devices {
        /// Which devices may connect.
        admission: Admission = Admission::Open,
        /// How long a device is remembered that never proved who it is and of which nothing else is left: no shadow,
        /// attribute, session or will, and nobody registered it. `0s` = for ever.
        forget_unproven_after: Span = seconds(30 * 24 * 3600),
        /// How often devices without MQTT say that they are there (`POST /api/v1/devices/ID/heartbeat`), 1s to 6h. Who misses three
        /// is `offline`. All nodes need the same.
        heartbeat_interval: Span = seconds(30),
        /// The same for devices of some types: `{ meter = "10m" }`.
        heartbeat_intervals: BTreeMap<String, Span> = BTreeMap::new(),
        /// Fields of shadows that queries may ask for, each with all below it: `["shadow.reported.battery"]`. Each change of one
        /// writes the device's record, too. All nodes need the same.
        indexed_shadow_fields: Vec<String> = Vec::new(),
    }
);

section!(
    /// How devices get what people define for them; the same on all nodes.
    Configurations {
        /// The named shadow that carries it; empty = none does.
        shadow: String = "config".to_owned(),
        /// Devices to which this node brings another one in a second; 0 = as many as it can.
        devices_per_second: u32 = 200,
    }
);

section!(
    /// The log of who changed what.
    Audit {
        /// How long entries are kept. `0s` = for ever.
        keep: Span = seconds(400 * 24 * 3600),
    }
);

section!(
    /// Disk and cache.
    Storage {
        /// Memory the state store may use as cache.
        cache: Size = kib(64 << 10),
        /// Free space below which writes are refused, so that the disk never fills in the middle of one.
        reserve: Size = kib(64 << 10),
    }
);

section!(
    /// Certificates of the TLS listeners.
    Tls {
        /// Who signs client certificates (PEM).
        ca: Option<PathBuf> = None,
        /// This server's certificate chain (PEM).
        certificate: Option<PathBuf> = None,
        /// This server's key (PEM).
        key: Option<PathBuf> = None,
    }
);

section!(
    /// Our own API, health and metrics.
    Http {
        /// Address.
        bind: Bind = Bind(Some(SocketAddr::from(([127, 0, 0, 1], 8080)))),
        /// Whether others than this machine may reach it, without saying who they are: only behind something that asks them.
        /// What people define stays with this machine. `[api]` is the way for everybody else.
        open_to_network: bool = false,
    }
);

section!(
    /// Our API over HTTPS, for whoever can say who they are: people with a login, programs with a token, devices with their
    /// certificate.
    Api {
        /// Address; the usual port is 8444.
        bind: Bind = Bind(None),
        /// Its certificate chain (PEM), if it is another one than that of `[tls]`: browsers want one that they trust.
        certificate: Option<PathBuf> = None,
        /// The key of that certificate (PEM).
        key: Option<PathBuf> = None,
        /// Requests that one person, program or device may send in a minute.
        requests_per_minute: u32 = 3000,
    }
);

section!(
    /// An identity provider whose people may log in at `[api]`: Keycloak, Entra ID, Google, Authentik, or any other that speaks
    /// OpenID Connect. Passwords go on working. It has to know `https://HOST:8444/api/v1/login/oidc/callback` as a redirect URI.
    Oidc {
        /// The provider's URL, up to `/.well-known/openid-configuration`; none = nobody logs in this way.
        issuer: Option<String> = None,
        /// What the provider calls Umbel.
        client_id: Option<String> = None,
        /// The secret between the two; none for a public client.
        client_secret: Option<String> = None,
        /// A file that holds the secret, instead.
        client_secret_file: Option<PathBuf> = None,
        /// What is asked for besides `openid`.
        scopes: Vec<String> = vec!["profile".to_owned(), "email".to_owned()],
        /// The claim that names somebody's groups; `a.b` is `b` within `a`.
        groups_claim: String = "groups".to_owned(),
        /// Groups and their roles: `{ fleet-admins = "admin", support = ["viewer", "hq"] }`. Who is in none of them is refused.
        groups: BTreeMap<String, Words> = BTreeMap::new(),
        /// The claim that names somebody here. Without one that can be a name, their mail address does, or else the provider's number
        /// for them.
        name_claim: String = "preferred_username".to_owned(),
        /// How browsers call `[api]`, if a proxy changes the name: `https://fleet.example.com`.
        url: Option<String> = None,
        /// Who signed the provider's certificate (PEM), if the system does not trust them.
        ca: Option<PathBuf> = None,
    }
);

section!(
    /// The data and control planes of AWS over HTTPS: devices show their certificates, and programs sign with a token.
    Aws {
        /// Address.
        bind: Bind = Bind(None),
    }
);

section!(
    /// New devices that get their identity by a template.
    Provisioning {
        /// Who is asked first, by the name that templates have for them: `{ inventory = "https://erp.example.com/devices" }`;
        /// `http://` is for this machine. All nodes that devices connect to need the same.
        hooks: BTreeMap<String, String> = BTreeMap::new(),
        /// Who signed their certificates (PEM), if the system does not trust them.
        ca: Option<PathBuf> = None,
    }
);

section!(
    /// Policy files, as AWS knows them, that replace the built-in ones.
    Policy {
        /// For devices.
        device: Option<PathBuf> = None,
        /// For apps.
        app: Option<PathBuf> = None,
    }
);

choices! {
    /// Shape of the log.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum LogFormat {
        /// Human on a terminal, JSON elsewhere.
        #[default]
        Auto,
        /// For people.
        Human,
        /// One JSON object a line.
        Json,
    }
}

section!(
    /// The log on standard error.
    Log {
        /// Filter in the syntax of `RUST_LOG`.
        level: String = "info".to_owned(),
        /// Shape.
        format: LogFormat = LogFormat::Auto,
    }
);

choices! {
    /// What a listener speaks.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ListenerKind {
        /// MQTT on plain TCP.
        Tcp,
        /// MQTT on TLS.
        Tls,
        /// MQTT on WebSocket.
        Ws,
        /// MQTT on WebSocket on TLS.
        Wss,
    }
}

choices! {
    /// How a listener tells who connects.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Identity {
        /// The client certificate's common name is the device, and must be the client id.
        Certificate,
        /// Many devices share a certificate; the client id is the device.
        SharedCertificate,
        /// The client id is the device, without proof. For networks that are trusted.
        ClientId,
        /// User name and password of `[[user]]`: apps.
        Password,
        /// Anybody, as an app that may do all a client may do. For development.
        Anonymous,
    }
}

entry! {
    /// A door for MQTT clients.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct Listener {
        /// Name in logs and metrics.
        pub(super) name: String,
        /// What is spoken there.
        pub(super) kind: ListenerKind,
        /// Address.
        pub(super) bind: SocketAddr,
        /// How it tells who connects.
        pub(super) identity: Identity,
        /// Common names of the certificates that many devices share (identity `shared-certificate`). Any other certificate
        /// of the authority is one device's, and must not speak for all.
        #[serde(default)]
        pub(super) certificates: Vec<String>,
        /// Whether a load balancer sends a PROXY header first, version 1 or 2.
        #[serde(default)]
        pub(super) proxy_protocol: bool,
        /// Largest payload of a TLS record sent there, 512B to 16KiB: for devices whose receive buffer is smaller than 16 KiB
        /// and that do not ask for less themselves.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(super) tls_record_max: Option<Size>,
        /// Origins a browser may come from (WebSocket only); empty = none but its own, `localhost` = pages
        /// of this machine, `*` = all.
        #[serde(default)]
        pub(super) origins: Vec<String>,
    }
}

impl Listener {
    /// What a node without any file listens at.
    pub(super) fn of_this_machine() -> Self {
        Self {
            name: "mqtt".to_owned(),
            kind: ListenerKind::Tcp,
            bind: SocketAddr::from(([127, 0, 0, 1], 1883)),
            identity: Identity::Anonymous,
            certificates: Vec::new(),
            proxy_protocol: false,
            tls_record_max: None,
            origins: Vec::new(),
        }
    }
}

entry! {
    /// An app that connects with a password.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct User {
        /// User name.
        pub(super) name: String,
        /// Argon2id hash in PHC form, from `umbel user hash`.
        pub(super) password_hash: String,
        /// Policy file, or the name of a policy of the catalog; none = the app policy.
        #[serde(default)]
        pub(super) policy: Option<PathBuf>,
    }
}
