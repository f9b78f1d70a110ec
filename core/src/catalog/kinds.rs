//! Dispatch from a resource kind to the validation and the limit of its feature.

use serde_json::{Map, Value};

use crate::{
    access::role,
    alerts, artifacts, authorizers, configurations,
    groups::{self, device_type},
    ids::Name,
    json::JsonObject,
    policy, profiles, provisioning,
    resource::{InvalidField, Kind, ObjectSchema, ResourceRef, Spec, setting},
    rollouts, rules, sinks, sites, streams,
    users::{session, token, user},
};

impl Kind {
    /// Returns the fields of the spec, if the kind declares them.
    pub(super) fn schema(self) -> Option<&'static ObjectSchema> {
        const SCHEMAS: [(Kind, &ObjectSchema); 3] = [
            (Kind::Channel, &alerts::channel_fields::CHANNEL),
            (Kind::Rollout, &rollouts::fields::ROLLOUT),
            (Kind::Sink, &sinks::spec::fields::SINK),
        ];
        SCHEMAS
            .into_iter()
            .find_map(|(kind, schema)| (kind == self).then_some(schema))
    }

    /// Returns the JSON Schemas of the spec and its parts, by name. Empty unless the kind declares
    /// its fields.
    pub fn json_schemas(self) -> Map<String, Value> {
        let mut schemas = Map::new();
        if let Some(schema) = self.schema() {
            schema.describe(&mut schemas);
        }
        schemas
    }

    /// Returns the limit on resources of this kind, if it has its own.
    pub(super) fn max_count(self) -> Option<usize> {
        const LIMITS: [(Kind, usize); 7] = [
            (Kind::Authorizer, authorizers::AUTHORIZERS_MAX),
            (Kind::Rule, rules::RULES_MAX),
            (Kind::Profile, profiles::spec::PROFILES_MAX),
            (Kind::Authority, provisioning::ca_spec::CAS_MAX),
            (Kind::AlertRule, alerts::rule_spec::RULES_MAX),
            (Kind::Channel, alerts::channel_spec::CHANNELS_MAX),
            (Kind::Silence, alerts::silence_spec::SILENCES_MAX),
        ];
        LIMITS
            .into_iter()
            .find_map(|(kind, limit)| (kind == self).then_some(limit))
    }

    /// Validates a spec without a catalog, so its references are not checked.
    pub fn validate(self, name: &Name, spec: &JsonObject) -> Result<(), InvalidField> {
        self.check(name, spec).map(drop)
    }

    /// Validates a spec on its own and returns its dependencies.
    pub(super) fn check(
        self,
        name: &Name,
        spec: &JsonObject,
    ) -> Result<Vec<ResourceRef>, InvalidField> {
        let spec = Spec::new(spec);
        match self {
            Self::Site => sites::spec::check(&spec).map(|()| Vec::new()),
            Self::Sink => sinks::spec::read(&spec).map(|_| Vec::new()),
            Self::AlertRule => alerts::rule_spec::check(name, &spec),
            Self::Channel => alerts::channel_spec::read(name, &spec).map(|_| Vec::new()),
            Self::Silence => alerts::silence_spec::read(name, &spec).map(|_| Vec::new()),
            Self::Authorizer => authorizers::check(&spec),
            Self::Rule => rules::check(&spec),
            Self::Artifact => artifacts::check(name, &spec).map(|()| Vec::new()),
            Self::Group => groups::spec::check(&spec),
            Self::Policy => policy::spec::check(name, spec.fields()).map(|()| Vec::new()),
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
