//! What a right is about, and what it allows. The words stand in roles.

use crate::resource::Kind;

/// What somebody wants to get at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Area {
    /// Records of devices.
    Devices,
    /// Their shadows.
    Shadows,
    /// MQTT clients: their connections, sessions and messages.
    Clients,
    /// Certificates of devices.
    Certificates,
    /// The lists that the devices of a site hold.
    Enrollments,
    /// What devices saw and heard: their events, with pictures and recordings.
    Events,
    /// Nodes and shards.
    Cluster,
    /// Who changed what.
    Audit,
    /// Alerts, and who was told of them.
    Alerts,
    /// Resources of a kind.
    Catalog(Kind),
}

impl Area {
    /// Every area.
    pub fn all() -> impl Iterator<Item = Self> {
        let own = [
            Self::Devices,
            Self::Shadows,
            Self::Clients,
            Self::Certificates,
            Self::Enrollments,
            Self::Events,
            Self::Cluster,
            Self::Audit,
            Self::Alerts,
        ];
        own.into_iter().chain(Kind::ALL.map(Self::Catalog))
    }

    /// The word for it in a role.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Devices => "devices",
            Self::Shadows => "shadows",
            Self::Clients => "clients",
            Self::Certificates => "certificates",
            Self::Enrollments => "enrollments",
            Self::Events => "events",
            Self::Cluster => "cluster",
            Self::Audit => "audit",
            Self::Alerts => "alerts",
            Self::Catalog(kind) => kind.plural(),
        }
    }
}

/// Who may look at something, before any role says more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// Whoever is on the machine of a node, without saying who they are.
    Local,
    /// Whoever logged in, or has a token.
    Known,
    /// Administrators: who is let in, and who did what.
    Administrators,
}

impl Area {
    /// Who may look at it.
    pub const fn audience(self) -> Audience {
        match self {
            Self::Devices
            | Self::Shadows
            | Self::Clients
            | Self::Certificates
            | Self::Enrollments
            | Self::Events
            | Self::Cluster
            | Self::Alerts
            | Self::Catalog(
                Kind::Site
                | Kind::Sink
                | Kind::Group
                | Kind::Channel
                | Kind::AlertRule
                | Kind::Silence
                | Kind::Policy
                | Kind::Profile
                | Kind::Stream
                | Kind::Type
                | Kind::Configuration
                | Kind::Command
                | Kind::Rollout,
            ) => Audience::Local,
            Self::Catalog(Kind::Role | Kind::Setting | Kind::Template) => Audience::Known,
            Self::Audit
            | Self::Catalog(Kind::User | Kind::Token | Kind::Session | Kind::Authority) => {
                Audience::Administrators
            },
        }
    }
}

/// What somebody wants to do there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verb {
    /// Look.
    Read,
    /// Make and change.
    Write,
    /// Delete.
    Delete,
}

impl Verb {
    /// Every verb.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Delete];

    /// The word for it in a role.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
        }
    }
}
