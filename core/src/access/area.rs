//! The resource areas and verbs of permissions, as written in roles.

use crate::resource::Kind;

/// The class of resources that a permission covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Area {
    /// Device records.
    Devices,
    Shadows,
    /// MQTT clients: their connections, sessions and messages.
    Clients,
    /// Certificates of devices.
    Certificates,
    /// The enrollment lists that the devices of a site store.
    Enrollments,
    /// Device events and their attachments.
    Events,
    /// Nodes and shards.
    Cluster,
    Audit,
    /// Alerts and their notifications.
    Alerts,
    /// Resources of a kind.
    Catalog(Kind),
}

impl Area {
    pub fn all() -> impl Iterator<Item = Self> {
        let fixed_areas = [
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
        fixed_areas.into_iter().chain(Kind::ALL.map(Self::Catalog))
    }

    /// Returns the name used in roles.
    pub const fn as_str(self) -> &'static str {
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

/// The callers that can read an area by default. Roles can grant more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// Unauthenticated callers on a node's machine.
    Local,
    /// Callers with a login session or an API token.
    Authenticated,
    /// Administrators only. Applies to credentials and the audit log.
    Administrators,
}

impl Area {
    /// Returns the callers that can read the area by default.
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
                | Kind::Rule
                | Kind::Artifact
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
            Self::Catalog(Kind::Role | Kind::Setting | Kind::Template) => Audience::Authenticated,
            Self::Audit
            | Self::Catalog(
                Kind::User | Kind::Token | Kind::Session | Kind::Authority | Kind::Authorizer,
            ) => Audience::Administrators,
        }
    }
}

/// The action that a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verb {
    Read,
    /// Create and update.
    Write,
    Delete,
}

impl Verb {
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Delete];

    /// Returns the name used in roles.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
        }
    }
}
