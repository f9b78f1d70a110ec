//! The configuration file's sections as serde reads them. Each key is declared with its default and
//! with the doc comment that `umbel config reference` prints.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

pub(super) use super::listener::Listener;
pub use super::listener::{Identity, ListenerKind};
use super::{
    schema::{self, choices, entry, section},
    units::{Bind, Size, Span, StringOrList},
};

/// Defines the struct for the whole file and the schema of its sections.
macro_rules! file {
    ($($section:ident: $type:ty $({ $inner:ident: $inner_type:ty })?,)*) => {
        /// The whole file.
        #[derive(Clone, Debug, Default, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub(super) struct Raw { $(pub(super) $section: $type,)* }

        /// All sections, in documentation order.
        pub(super) const SECTIONS: &[schema::SectionSchema] = &[$(
            schema::SectionSchema::of::<$type>(stringify!($section)),
            $(schema::SectionSchema::of::<$inner_type>(concat!(stringify!($section), ".", stringify!($inner))),)?
        )*];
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
    memory: super::memory::Memory,
    storage: Storage,
    changes: super::changes::Changes,
    history: super::history::History { clickhouse: super::clickhouse::ClickHouse },
    events: super::events::Events,
    media: super::events::Media,
    faces: super::events::Faces,
    backup: super::backup::Backup,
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

/// Returns whether a dotted path names a section, and not a key.
pub(super) fn is_section(path: &str) -> bool {
    SECTIONS.iter().any(|section| section.name == path)
}

const fn seconds(count: u64) -> Span {
    Span(std::time::Duration::from_secs(count))
}

const fn kib(count: u64) -> Size {
    Size(count << 10)
}

section!(
    /// Settings of this node's process.
    Node {
        /// ID of a standalone node. In a cluster, `umbel cluster init` or `join` assigns the ID once.
        id: Option<u64> = None,
        /// Data directory for the Raft log, the state and the files that `umbel dev` creates.
        data_dir: PathBuf = PathBuf::from("/var/lib/umbel"),
        /// File to which the node writes the first user's password, instead of logging it.
        admin_password_file: Option<PathBuf> = None,
        /// If this file does not exist, the node creates the API token `aws` for the first user and writes it there, in the
        /// format of `~/.aws/credentials`.
        aws_credentials_file: Option<PathBuf> = None,
        /// Shutdown timeout: the maximum time from SIGTERM to exit.
        drain: Span = seconds(30),
        /// Sessions moved to other nodes per second while an operator drains this node, or a partition cuts it off.
        drain_rate: u32 = 500,
        /// Time that an idle thread collects packets before it handles them, up to `200ms`. It saves CPU time at low message rates, and adds latency to each step of a request.
        batching_delay: Span = seconds(0),
    }
);

choices! {
    /// Role of a node in its cluster.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum NodeRole {
        /// The node can vote on cluster membership and shard placement.
        Voter,
        /// The node stores shard replicas and can own shards.
        Shards,
        /// The node accepts client connections.
        Gateway,
    }
}

section!(
    /// Cluster membership and communication between nodes.
    Cluster {
        /// Number of shards. It cannot change after the cluster is created.
        shards: u16 = 64,
        /// Listen address for other nodes (TCP, mutual TLS). If not set, the node runs standalone and opens no cluster port.
        bind: Option<SocketAddr> = None,
        /// Address at which other nodes reach `bind`, if it differs: `host:port` or `host`. With a bootstrap secret
        /// and a wildcard `bind`, the default is the local address that leads to the seeds.
        advertise: Option<String> = None,
        /// Listen address for gossip (UDP). Default: the address and port of `bind`.
        gossip_bind: Option<SocketAddr> = None,
        /// Nodes to contact first to discover the cluster, as `host:port` of their `bind`. A name can resolve to several
        /// addresses.
        seeds: Vec<String> = Vec::new(),
        /// File that contains a secret of at least 32 characters, the same on all nodes. With it, a node without data joins or
        /// founds a cluster automatically.
        bootstrap_secret_file: Option<PathBuf> = None,
        /// Number of nodes that `seeds` lead to. They found a cluster when all of them respond and none has data. If not set, the
        /// node only joins an existing cluster.
        expected_nodes: Option<usize> = None,
        /// Unique name of this node, used with a bootstrap secret. A node without data replaces the unreachable member that has its
        /// name. Default: the host name.
        node_name: Option<String> = None,
        /// Failure domain of this node. Umbel spreads the replicas of a shard over zones.
        zone: String = String::new(),
        /// Roles of this node: any of voter, shards and gateway.
        roles: Vec<NodeRole> = vec![NodeRole::Voter, NodeRole::Shards, NodeRole::Gateway],
        /// `host:port` to which other nodes redirect clients to reach this node (MQTT 5 server reference).
        gateway_address: Option<String> = None,
        /// Longest expected round-trip time between nodes, at most `1s`. A value above the default
        /// [extends the timeouts between nodes](cluster.md#slow-networks), including the election timeouts.
        round_trip_max: Span = Span(std::time::Duration::from_millis(200)),
        /// Interval of a shard owner's Raft heartbeats.
        heartbeat: Span = Span(std::time::Duration::from_millis(150)),
        /// Minimum election timeout. After a silent owner's lease expires, an election starts after a random time between this
        /// and `election_max`.
        election_min: Span = Span(std::time::Duration::from_millis(450)),
        /// Maximum election timeout. Use the same election timeouts on all nodes: a lease lasts no longer than the shortest one.
        election_max: Span = Span(std::time::Duration::from_millis(900)),
        /// Number of entries in a shard's log that triggers a snapshot.
        snapshot_entries: u64 = 20_000,
        /// Size of a shard's log that triggers a snapshot. It limits how much a restart must replay.
        /// Both thresholds [grow for a large shard](limits.md#large-shards).
        snapshot_bytes: Size = kib(32 << 10),
        /// Maximum number of shards that move at the same time.
        transfers_max: usize = 4,
        /// How long a node keeps accepting clients while the meta group has no leader but shards do.
        leaderless_max: Span = seconds(24 * 3600),
        /// The previous release, `"0.4"`. While any node has this key, the cluster keeps the formats of that release, and you
        /// can [roll back](upgrades.md#hold-an-upgrade-and-roll-back).
        hold_release: Option<String> = None,
    }
);

section!(
    /// Limits of MQTT connections and sessions.
    Mqtt {
        /// Maximum packet size that the node accepts and announces to clients.
        max_packet_size: Size = kib(160),
        /// Maximum size of a CONNECT packet, including client ID, will, user name, password or token, and properties.
        max_connect_size: Size = kib(64),
        /// Maximum number of connections to this node. Default: one per 32 KiB of memory, at least 18,000. The open file limit
        /// can lower it.
        max_connections: Option<usize> = None,
        /// Maximum total number of connections that have not sent a CONNECT yet. Default: one per 256 KiB of memory, up to
        /// `max_connections` and at least 4,096.
        half_open_max: Option<usize> = None,
        /// Maximum number of connections from one IP address that have not sent a CONNECT yet. Default: half of `half_open_max`,
        /// at least 1,024.
        half_open_per_address_max: Option<usize> = None,
        /// Timeout for each of the PROXY header, the TLS handshake and the WebSocket handshake. Small devices need 30 s for TLS.
        handshake_timeout: Span = seconds(60),
        /// Timeout for receiving a complete CONNECT after the handshakes.
        connect_timeout: Span = seconds(30),
        /// The node disconnects a client that reads none of its pending data for this long.
        write_timeout: Span = seconds(20),
        /// Maximum keep-alive. A client that requests 0 gets this value. `0s` accepts any keep-alive.
        keep_alive_max: Span = seconds(1200),
        /// Maximum session expiry interval.
        session_expiry_max: Span = seconds(7 * 24 * 3600),
        /// Maximum number of unacknowledged QoS 1 and 2 messages per client.
        receive_maximum: u16 = 100,
        /// Maximum number of topic aliases per client.
        topic_alias_maximum: u16 = 16,
        /// Maximum number of subscriptions per session.
        subscriptions_max: usize = 10_000,
        /// Number of sessions on this node, connected or not, at which it rejects new ones. Existing sessions can always resume.
        /// Default: one per 8 KiB of memory, at least 200,000 and `max_connections`.
        sessions_max: Option<usize> = None,
        /// Maximum length of a topic or topic filter, in bytes.
        topic_bytes_max: usize = 1024,
        /// Maximum number of levels in a topic or topic filter, up to 128.
        topic_levels_max: usize = 32,
        /// Interval for publishing the `$SYS/broker` statistics to subscribers. `0s` disables them.
        sys_interval: Span = seconds(10),
        /// Maximum number of queued messages per session.
        queue_messages_max: usize = 10_000,
        /// Maximum size of the queued messages per session.
        queue_bytes_max: Size = kib(1024),
        /// Topics that belong to one client, such as `["devices/{client}/#"]`. That client's filters on them are not copied to other nodes.
        device_topics: Vec<String> = Vec::new(),
        /// Maximum number of retained messages on this node.
        retained_messages_max: usize = 1_000_000,
        /// Maximum total size of the retained messages on this node.
        retained_bytes_max: Size = kib(256 << 10),
    }
);

section!(
    /// Limits of shadow documents.
    Shadow {
        /// Maximum size of a shadow after a merge: `desired` and `reported` together, as minified JSON.
        max_document_size: Size = kib(8),
        /// Maximum nesting depth within a section.
        max_depth: usize = 8,
        /// Whether a device gets its current delta when it subscribes to its own delta topic. AWS IoT Core does not send it.
        delta_on_subscribe: bool = false,
    }
);

section!(
    /// Device actors, which hold the state of active devices in memory.
    Actors {
        /// Time for which an idle actor keeps its shadow in memory. `0s` means forever.
        sleep_after: Span = seconds(30),
        /// Maximum number of actors that are awake at the same time.
        awake_max: usize = 10_000,
        /// Grace period in which the devices of a failed gateway are `stale` before they become `offline`.
        reconnect_grace: Span = seconds(30),
        /// Longest time for which a node collects telemetry before it sends it to the shard owners, at most `1s`. A client
        /// that sent another packet in the last second does not wait for it.
        report_round: Span = Span(std::time::Duration::from_millis(100)),
    }
);

choices! {
    /// Which devices can connect.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Admission {
        /// Umbel registers a device at its first accepted connection.
        #[default]
        Open,
        /// Only registered devices can connect.
        Listed,
    }
}

section!(
    /// The device registry.
    Devices {
        /// Which devices can connect.
        admission: Admission = Admission::Open,
        /// Whether a caller needs read and write permission on the shadows of a device in service, to delete it or to change its
        /// groups, type or attributes. Each of these can let another credential act as the device. A search of indexed shadow
        /// fields then needs read permission too. Use the same value on all nodes.
        protect_shadows: bool = false,
        /// Time after which Umbel deletes a device that never authenticated, was never registered, and has no shadow, attribute,
        /// session or will. `0s` means never.
        forget_unproven_after: Span = seconds(30 * 24 * 3600),
        /// Expected interval of HTTP heartbeats (`POST /api/v1/devices/ID/heartbeat`) from devices without MQTT, 1s to 6h. A
        /// device that misses three is `offline`. Use the same value on all nodes.
        heartbeat_interval: Span = seconds(30),
        /// Heartbeat intervals by device type: `{ meter = "10m" }`.
        heartbeat_intervals: BTreeMap<String, Span> = BTreeMap::new(),
        /// Shadow fields that queries can use, including their nested fields: `["shadow.reported.battery"]`. Each change to such
        /// a field also writes the device's record. Use the same value on all nodes.
        indexed_shadow_fields: Vec<String> = Vec::new(),
    }
);

section!(
    /// Delivery of configurations to devices. Use the same values on all nodes.
    Configurations {
        /// Named shadow that carries a device's configuration. If empty, no shadow carries it.
        shadow: String = "config".to_owned(),
        /// Maximum number of devices per second to which this node delivers a changed configuration. 0 means unlimited.
        devices_per_second: u32 = 200,
    }
);

section!(
    /// The audit log.
    Audit {
        /// Retention of audit log entries. `0s` means forever.
        keep: Span = seconds(400 * 24 * 3600),
    }
);

section!(
    /// Disk and cache.
    Storage {
        /// Maximum memory for the cache of the state store.
        cache: Size = kib(64 << 10),
        /// The node rejects writes when free disk space falls below this value, so that the disk never fills during a write.
        reserve: Size = kib(64 << 10),
        /// Free disk space below which `umbel ctl status` warns and an alert fires. Default: 15% of the volume (at most 5 GiB), plus
        /// three times `reserve` (at least 192 MiB).
        warn_below: Option<Size> = None,
    }
);

section!(
    /// Certificates of the TLS listeners.
    Tls {
        /// CA certificates (PEM) that verify client certificates.
        ca: Option<PathBuf> = None,
        /// Server certificate chain (PEM).
        certificate: Option<PathBuf> = None,
        /// Server private key (PEM).
        key: Option<PathBuf> = None,
        /// Interval at which the node checks these files, and those of `[api]`, for changes. With `0s`, only SIGHUP reloads them.
        reload_interval: Span = seconds(5),
    }
);

section!(
    /// The plain HTTP listener for the API, health checks and metrics.
    Http {
        /// Listen address.
        bind: Bind = Bind(Some(SocketAddr::from(([127, 0, 0, 1], 8080)))),
        /// Allow unauthenticated access from other machines. Enable this only behind a proxy that authenticates. The catalog
        /// remains restricted to this machine. For other remote access, use `[api]`.
        open_to_network: bool = false,
    }
);

section!(
    /// The HTTPS listener for the API. Users authenticate with a login, programs with an API token, and devices with a
    /// certificate.
    Api {
        /// Listen address. The usual port is 8444.
        bind: Bind = Bind(None),
        /// Certificate chain (PEM) to use instead of the one in `[tls]`, for example one that browsers trust.
        certificate: Option<PathBuf> = None,
        /// Private key (PEM) of that certificate.
        key: Option<PathBuf> = None,
        /// Rate limit: requests per minute for each user, program or device.
        requests_per_minute: u32 = 3000,
        /// Maximum size of the TLS records that the listener sends, from `512B` to `16KiB`. Set it if devices with a small
        /// buffer download firmware without requesting a record size.
        tls_record_max: Option<Size> = None,
        /// At an edge site: the address in the download URLs of the cloud's jobs, like `https://plant.example.com:443`. Set it
        /// behind a port mapping or a load balancer. Default: a name in the certificate, and the bound port.
        download_origin: Option<String> = None,
    }
);

section!(
    /// Single sign-on at `[api]` with an OpenID Connect provider, such as Keycloak, Entra ID, Google or Authentik. Password login
    /// keeps working. Register `https://HOST:8444/api/v1/login/oidc/callback` as a redirect URI at the provider.
    Oidc {
        /// Issuer URL of the provider, without `/.well-known/openid-configuration`. If not set, single sign-on is disabled.
        issuer: Option<String> = None,
        /// Umbel's client ID at the provider.
        client_id: Option<String> = None,
        /// Client secret. Omit it for a public client.
        client_secret: Option<String> = None,
        /// File that contains the client secret, as an alternative to `client_secret`.
        client_secret_file: Option<PathBuf> = None,
        /// Scopes to request in addition to `openid`.
        scopes: Vec<String> = vec!["profile".to_owned(), "email".to_owned()],
        /// Claim that lists the user's groups. `a.b` means the field `b` within `a`.
        groups_claim: String = "groups".to_owned(),
        /// Roles for each group: `{ fleet-admins = "admin", support = ["viewer", "hq"] }`. A user in none of these groups cannot
        /// log in.
        groups: BTreeMap<String, StringOrList> = BTreeMap::new(),
        /// Claim that provides the user name. If it is missing or not a valid name, Umbel uses the e-mail address, or else the
        /// provider's ID for the user.
        name_claim: String = "preferred_username".to_owned(),
        /// External URL of `[api]`, if a proxy changes the host name: `https://fleet.example.com`.
        url: Option<String> = None,
        /// CA certificate (PEM) that verifies the provider, if the system does not trust its CA.
        ca: Option<PathBuf> = None,
    }
);

section!(
    /// The HTTPS listener for the AWS IoT data plane and control plane. Devices authenticate with certificates, and programs sign
    /// requests with an API token.
    Aws {
        /// Listen address.
        bind: Bind = Bind(None),
    }
);

section!(
    /// Provisioning of new devices, and the validity of their certificates.
    Provisioning {
        /// Validity of the device certificates that the cluster issues and renews, such as `90d` or `10y`. A request can override
        /// it. Use the same value on all nodes.
        certificate_validity: String = "365d".to_owned(),
        /// Validity of the certificate that all cameras share.
        camera_certificate_validity: String = "10y".to_owned(),
        /// URLs of pre-provisioning hooks, by the name that templates use: `{ inventory = "https://erp.example.com/devices" }`.
        /// `http://` is allowed only for this machine. Use the same value on all nodes that devices connect to.
        hooks: BTreeMap<String, String> = BTreeMap::new(),
        /// CA certificates (PEM) that verify the hooks, if the system does not trust their CAs.
        ca: Option<PathBuf> = None,
    }
);

section!(
    /// Policy files in the AWS IoT format that replace the built-in policies.
    Policy {
        /// Policy file for devices.
        device: Option<PathBuf> = None,
        /// Policy file for apps.
        app: Option<PathBuf> = None,
        /// Name pattern, such as `Policy_*`, of the policies that `AttachPolicy` of the AWS API moves from the catalog into the certificate.
        inline: Option<String> = None,
    }
);

choices! {
    /// Log format.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum LogFormat {
        /// Human-readable on a terminal, otherwise JSON.
        #[default]
        Auto,
        /// Human-readable text.
        Human,
        /// One JSON object per line.
        Json,
    }
}

section!(
    /// Logging to standard error.
    Log {
        /// Log level filter, in the syntax of `RUST_LOG`.
        level: String = "info".to_owned(),
        /// Log format.
        format: LogFormat = LogFormat::Auto,
    }
);

entry! {
    /// An app that connects with a password.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct User {
        /// User name.
        pub(super) name: String,
        /// Argon2id hash in PHC format, from `umbel user hash`.
        pub(super) password_hash: String,
        /// Policy file, or the name of a policy in the catalog. Default: the app policy.
        #[serde(default)]
        pub(super) policy: Option<PathBuf>,
    }
}
