//! Kinds of resources, and their names.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kind of a resource. The variant order is part of the wire and storage formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A place with devices.
    Site,
    /// A set of devices.
    Group,
    /// MQTT permissions.
    Policy,
    /// API permissions.
    Role,
    User,
    /// An API token.
    Token,
    /// A login session.
    Session,
    /// A CA.
    Authority,
    /// A provisioning template.
    Template,
    /// A device type.
    Type,
    /// Versioned settings for devices.
    Configuration,
    /// A stored device command.
    Command,
    /// One action for many devices.
    Rollout,
    /// Cluster-wide settings.
    Setting,
    /// An external destination for reports and messages.
    Sink,
    /// A rule that decodes device messages.
    Stream,
    /// A destination for notifications.
    Channel,
    AlertRule,
    /// A period in which notifications are suppressed.
    Silence,
    /// An adapter for third-party devices.
    Profile,
    /// An external service that authenticates clients.
    Authorizer,
    /// A SQL statement that routes messages.
    Rule,
    /// A firmware file.
    Artifact,
}

impl Kind {
    pub const ALL: [Self; 23] = [
        Self::Site,
        Self::Group,
        Self::Policy,
        Self::Role,
        Self::User,
        Self::Token,
        Self::Session,
        Self::Authority,
        Self::Template,
        Self::Type,
        Self::Configuration,
        Self::Command,
        Self::Rollout,
        Self::Setting,
        Self::Sink,
        Self::Stream,
        Self::Channel,
        Self::AlertRule,
        Self::Silence,
        Self::Profile,
        Self::Authorizer,
        Self::Rule,
        Self::Artifact,
    ];

    /// Returns whether users can write this kind. Nodes create the others, which users can only
    /// read and delete.
    pub const fn is_user_writable(self) -> bool {
        !matches!(self, Self::Session)
    }

    /// Returns the name used in documents.
    pub const fn singular(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Group => "group",
            Self::Policy => "policy",
            Self::Role => "role",
            Self::User => "user",
            Self::Token => "token",
            Self::Session => "session",
            Self::Authority => "authority",
            Self::Template => "template",
            Self::Type => "type",
            Self::Configuration => "configuration",
            Self::Command => "command",
            Self::Rollout => "rollout",
            Self::Setting => "setting",
            Self::Channel => "channel",
            Self::AlertRule => "alert-rule",
            Self::Silence => "silence",
            Self::Sink => "sink",
            Self::Stream => "stream",
            Self::Profile => "profile",
            Self::Authorizer => "authorizer",
            Self::Rule => "rule",
            Self::Artifact => "artifact",
        }
    }

    /// Returns the name used in URL paths.
    pub const fn plural(self) -> &'static str {
        match self {
            Self::Site => "sites",
            Self::Group => "groups",
            Self::Policy => "policies",
            Self::Role => "roles",
            Self::User => "users",
            Self::Token => "tokens",
            Self::Session => "sessions",
            Self::Authority => "authorities",
            Self::Template => "templates",
            Self::Type => "types",
            Self::Configuration => "configurations",
            Self::Command => "commands",
            Self::Rollout => "rollouts",
            Self::Setting => "settings",
            Self::Channel => "channels",
            Self::AlertRule => "alert-rules",
            Self::Silence => "silences",
            Self::Sink => "sinks",
            Self::Stream => "streams",
            Self::Profile => "profiles",
            Self::Authorizer => "authorizers",
            Self::Rule => "rules",
            Self::Artifact => "artifacts",
        }
    }

    /// Parses a singular or plural name.
    pub fn parse(name: &str) -> Option<Self> {
        let has_name = |kind: &Self| [kind.singular(), kind.plural()].contains(&name);
        Self::ALL.into_iter().find(has_name)
    }

    /// Returns the number used in storage keys. Numbers are never reused.
    pub const fn number(self) -> u8 {
        match self {
            Self::Site => 1,
            Self::Group => 2,
            Self::Policy => 3,
            Self::Role => 4,
            Self::User => 5,
            Self::Token => 6,
            Self::Session => 7,
            Self::Authority => 8,
            Self::Template => 9,
            Self::Type => 10,
            Self::Configuration => 11,
            Self::Command => 12,
            Self::Rollout => 13,
            Self::Sink => 15,
            Self::Stream => 14,
            Self::AlertRule => 16,
            Self::Channel => 17,
            Self::Silence => 18,
            Self::Profile => 19,
            Self::Setting => 20,
            Self::Authorizer => 21,
            Self::Rule => 22,
            Self::Artifact => 23,
        }
    }

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    /// Returns the kinds that this kind can depend on, directly or indirectly.
    pub const fn dependency_kinds(self) -> &'static [Self] {
        match self {
            Self::Site
            | Self::Sink
            | Self::Channel
            | Self::Policy
            | Self::Type
            | Self::Configuration
            | Self::Command
            | Self::Artifact
            | Self::Setting => &[],
            Self::Rollout => &[
                Self::Group,
                Self::Type,
                Self::Configuration,
                Self::Command,
                Self::Channel,
                Self::AlertRule,
                Self::Artifact,
            ],
            Self::AlertRule => &[Self::Channel],
            Self::Silence => &[Self::Channel, Self::AlertRule],
            Self::Stream | Self::Rule | Self::Profile => &[Self::Sink],
            Self::Authority => &[Self::Site, Self::Policy, Self::Template],
            Self::Group | Self::Role | Self::Authorizer | Self::Template => &[Self::Policy],
            Self::User => &[Self::Policy, Self::Role],
            Self::Token | Self::Session => &[Self::Policy, Self::Role, Self::User],
        }
    }

    /// Returns a sort key that puts dependencies first.
    pub fn dependency_order(self) -> (Self, bool) {
        let later_kinds = self
            .dependency_kinds()
            .iter()
            .copied()
            .filter(|dependency| *dependency > self);
        later_kinds
            .max()
            .map_or((self, false), |dependency| (dependency, true))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.singular())
    }
}
