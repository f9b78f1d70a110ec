//! The OpenAPI description of each resource kind. Handlers and schemas are written once, with `Any` in place of the kind's name.

use serde_json::Value;
use umbel_core::catalog::Kind;
use utoipa::{PartialSchema, ToSchema};

use super::{
    model::{
        AuthoritySpec, ConfigurationSpec, GroupSpec, PolicySpec, RoleSpec, SessionSpec, SiteSpec,
        TemplateSpec, TokenSpec, TypeSpec, UserSpec,
    },
    settings::SettingSpec,
};
use crate::api::{
    alerts::model, artifacts::ArtifactSpec, authorizers::AuthorizerSpec,
    profiles::model::ProfileSpec, rollouts::model::CommandSpec, routes::Schemas, rules::RuleSpec,
    streams::model::StreamSpec,
};

/// Replaces `Any` with the name of `kind` in a part of the OpenAPI document.
pub(crate) fn specialize(template: &Value, kind: Kind) -> Value {
    let pascal_case = |words: &str| -> String {
        let words = words.split('-').map(|word| word.split_at(1));
        words
            .map(|(first, rest)| first.to_uppercase() + rest)
            .collect()
    };

    let text = template
        .to_string()
        .replace("/api/v1/Anys", &format!("/api/v1/{}", kind.plural()))
        .replace("Anys", &pascal_case(kind.plural()))
        .replace("Any", &pascal_case(kind.singular()));
    serde_json::from_str(&text).expect("only a name changed")
}

/// Returns the schemas of a kind's spec, unless [`Kind::json_schemas`] has them.
pub(crate) fn spec(kind: Kind) -> Schemas {
    fn with_parts<T: ToSchema + PartialSchema>() -> Schemas {
        let mut schemas = vec![(T::name().into_owned(), T::schema())];
        T::schemas(&mut schemas);
        schemas
    }

    match kind {
        Kind::Artifact => with_parts::<ArtifactSpec>(),
        Kind::Authorizer => with_parts::<AuthorizerSpec>(),
        Kind::Rule => with_parts::<RuleSpec>(),
        Kind::Site => with_parts::<SiteSpec>(),
        Kind::AlertRule => with_parts::<model::AlertRuleSpec>(),
        Kind::Silence => with_parts::<model::SilenceSpec>(),
        Kind::Group => with_parts::<GroupSpec>(),
        Kind::Policy => with_parts::<PolicySpec>(),
        Kind::Role => with_parts::<RoleSpec>(),
        Kind::User => with_parts::<UserSpec>(),
        Kind::Token => with_parts::<TokenSpec>(),
        Kind::Session => with_parts::<SessionSpec>(),
        Kind::Setting => with_parts::<SettingSpec>(),
        Kind::Authority => with_parts::<AuthoritySpec>(),
        Kind::Template => with_parts::<TemplateSpec>(),
        Kind::Profile => with_parts::<ProfileSpec>(),
        Kind::Stream => with_parts::<StreamSpec>(),
        Kind::Type => with_parts::<TypeSpec>(),
        Kind::Configuration => with_parts::<ConfigurationSpec>(),
        Kind::Command => with_parts::<CommandSpec>(),
        Kind::Channel | Kind::Rollout | Kind::Sink => Vec::new(),
    }
}
