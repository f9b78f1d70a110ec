//! Kinds of resources, and their names.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    alert_rule, authority, channel, command, configuration, device_type, group, policy, profile,
    role, rollout, session, setting, silence, sink, site,
    spec::{Fault, Spec, Use},
    stream, template, token, user,
};
use crate::json::Members;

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

    /// How many of it there may be, where that is fewer than the catalog holds.
    pub(super) fn most(self) -> Option<usize> {
        const MOST: [(Kind, usize); 5] = [
            (Kind::Profile, profile::ALL_MAX),
            (Kind::Authority, authority::ALL_MAX),
            (Kind::AlertRule, alert_rule::ALL_MAX),
            (Kind::Channel, channel::ALL_MAX),
            (Kind::Silence, silence::ALL_MAX),
        ];
        MOST.into_iter()
            .find_map(|(kind, most)| (kind == self).then_some(most))
    }

    /// A sort key: resources that are made in this order find what they need.
    pub fn dependency_order(self) -> (Self, bool) {
        let later = self.needs().iter().copied().filter(|needed| *needed > self);
        later.max().map_or((self, false), |needed| (needed, true))
    }

    /// Checks a spec by itself, and tells which other resources it needs.
    pub(super) fn check(self, name: &Name, spec: &Members) -> Result<Vec<Use>, Fault> {
        let spec = Spec::new(spec);
        match self {
            Self::Site => site::check(&spec).map(|()| Vec::new()),
            Self::Sink => sink::read(&spec).map(|_| Vec::new()),
            Self::AlertRule => alert_rule::check(name, &spec),
            Self::Channel => channel::read(name, &spec).map(|_| Vec::new()),
            Self::Silence => silence::read(name, &spec).map(|_| Vec::new()),
            Self::Group => group::check(&spec),
            Self::Policy => policy::check(name, spec.members()).map(|()| Vec::new()),
            Self::Role => role::check(name, &spec),
            Self::User => user::check(name, &spec),
            Self::Token => token::check(&spec),
            Self::Session => session::check(&spec),
            Self::Authority => authority::check(&spec),
            Self::Setting => setting::check(name, &spec).map(|()| Vec::new()),
            Self::Template => template::check(name, &spec),
            Self::Stream => stream::check(name, &spec),
            Self::Profile => profile::check(name, &spec),
            Self::Type => device_type::check(&spec).map(|()| Vec::new()),
            Self::Configuration => configuration::check(&spec).map(|()| Vec::new()),
            Self::Command => command::check(&spec).map(|()| Vec::new()),
            Self::Rollout => rollout::check(name, &spec).map(|()| Vec::new()),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.singular())
    }
}

/// The name of a resource: 1–128 of `a-z A-Z 0-9 _ . : @ + = , -`, beginning with a letter, a digit or `_`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

/// Why a text is not a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a name must have 1 to {} characters of a-z A-Z 0-9 _ . : @ + = , - and begin with a letter, a digit or _",
    Name::BYTES_MAX
)]
pub struct NameError;

impl Name {
    /// Longest name.
    pub const BYTES_MAX: usize = 128;

    /// Checks and wraps a text.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let begins = text.bytes().next().is_some_and(is_word);
        let goes_on = text
            .bytes()
            .all(|byte| is_word(byte) || b".:@+=,-".contains(&byte));
        if begins && goes_on && text.len() <= Self::BYTES_MAX {
            Ok(Self(Arc::from(text)))
        } else {
            Err(NameError)
        }
    }

    /// The text itself.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::parse(&text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
