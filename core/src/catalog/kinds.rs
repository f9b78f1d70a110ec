//! Dispatch from a resource kind to the validation and the limit of its feature.

use crate::{
    access::role,
    alerts, configurations,
    groups::{self, device_type},
    ids::Name,
    json::Members,
    policy, profiles, provisioning,
    resource::{Fault, Kind, Spec, Use, setting},
    rollouts, sinks, sites, streams,
    users::{session, token, user},
};

impl Kind {
    /// How many of it there may be, where that is fewer than the catalog holds.
    pub(super) fn most(self) -> Option<usize> {
        const MOST: [(Kind, usize); 5] = [
            (Kind::Profile, profiles::spec::ALL_MAX),
            (Kind::Authority, provisioning::ca_spec::ALL_MAX),
            (Kind::AlertRule, alerts::rule_spec::ALL_MAX),
            (Kind::Channel, alerts::channel_spec::ALL_MAX),
            (Kind::Silence, alerts::silence_spec::ALL_MAX),
        ];
        MOST.into_iter()
            .find_map(|(kind, most)| (kind == self).then_some(most))
    }

    /// Checks a spec by itself, and tells which other resources it needs.
    pub(super) fn check(self, name: &Name, spec: &Members) -> Result<Vec<Use>, Fault> {
        let spec = Spec::new(spec);
        match self {
            Self::Site => sites::spec::check(&spec).map(|()| Vec::new()),
            Self::Sink => sinks::spec::read(&spec).map(|_| Vec::new()),
            Self::AlertRule => alerts::rule_spec::check(name, &spec),
            Self::Channel => alerts::channel_spec::read(name, &spec).map(|_| Vec::new()),
            Self::Silence => alerts::silence_spec::read(name, &spec).map(|_| Vec::new()),
            Self::Group => groups::spec::check(&spec),
            Self::Policy => policy::spec::check(name, spec.members()).map(|()| Vec::new()),
            Self::Role => role::check(name, &spec),
            Self::User => user::check(name, &spec),
            Self::Token => token::check(&spec),
            Self::Session => session::check(&spec),
            Self::Authority => provisioning::ca_spec::check(&spec),
            Self::Setting => setting::check(name, &spec).map(|()| Vec::new()),
            Self::Template => provisioning::template_spec::check(name, &spec),
            Self::Stream => streams::spec::check(name, &spec),
            Self::Profile => profiles::spec::check(name, &spec),
            Self::Type => device_type::check(&spec).map(|()| Vec::new()),
            Self::Configuration => configurations::spec::check(&spec).map(|()| Vec::new()),
            Self::Command => rollouts::command_spec::check(&spec).map(|()| Vec::new()),
            Self::Rollout => rollouts::spec::check(name, &spec).map(|()| Vec::new()),
        }
    }
}
