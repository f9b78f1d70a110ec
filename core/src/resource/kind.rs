//! Kinds of resources, and their names.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a resource is. The order is part of the format between nodes and on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A place with devices.
    Site,
    /// Devices that belong together.
    Group,
    /// What MQTT clients may do.
    Policy,
    /// What somebody may do.
    Role,
    /// A person.
    User,
    /// What a program shows to act for a user.
    Token,
    /// Somebody who logged in.
    Session,
    /// Who signs certificates.
    Authority,
    /// What new devices get.
    Template,
    /// What a device can be.
    Type,
    /// What devices should run.
    Configuration,
    /// What devices can be told to do.
    Command,
    /// One action for many devices.
    Rollout,
    /// Switches that hold for the whole cluster.
    Setting,
    /// Where reports and messages go outside the cluster.
    Sink,
    /// What devices send, and how it is decoded.
    Stream,
    /// Where notifications go.
    Channel,
    /// What somebody wants to be told of.
    AlertRule,
    /// A time in which nobody is notified.
    Silence,
    /// How devices of somebody else speak, and are spoken to.
    Profile,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 20] = [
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
    ];

    /// Whether people write it down. The others are made by nodes; people look at them and take them away.
    pub const fn is_written(self) -> bool {
        !matches!(self, Self::Session)
    }

    /// One resource of it, as documents call it.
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
        }
    }

    /// All of them, as paths call them.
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
        }
    }

    /// The kind of a word, be it for one or for many.
    pub fn parse(word: &str) -> Option<Self> {
        let is_word = |kind: &Self| [kind.singular(), kind.plural()].contains(&word);
        Self::ALL.into_iter().find(is_word)
    }

    /// Its number in the keys of rows, never used again for another.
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
        }
    }

    /// The kind of a number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    /// The kinds that a resource of it may need, and those that these may need.
    pub const fn needs(self) -> &'static [Self] {
        match self {
            Self::Site
            | Self::Sink
            | Self::Channel
            | Self::Policy
            | Self::Type
            | Self::Configuration
            | Self::Command
            | Self::Setting => &[],
            Self::Rollout => &[
                Self::Group,
                Self::Type,
                Self::Configuration,
                Self::Command,
                Self::Channel,
                Self::AlertRule,
            ],
            Self::AlertRule => &[Self::Channel],
            Self::Silence => &[Self::Channel, Self::AlertRule],
            Self::Stream | Self::Profile => &[Self::Sink],
            Self::Authority => &[Self::Site, Self::Policy, Self::Template],
            Self::Group | Self::Role | Self::Template => &[Self::Policy],
            Self::User => &[Self::Policy, Self::Role],
            Self::Token | Self::Session => &[Self::Policy, Self::Role, Self::User],
        }
    }

    /// A sort key: resources that are made in this order find what they need.
    pub fn dependency_order(self) -> (Self, bool) {
        let later = self.needs().iter().copied().filter(|needed| *needed > self);
        later.max().map_or((self, false), |needed| (needed, true))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.singular())
    }
}
