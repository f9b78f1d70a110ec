//! The routes of each kind, and their description. Handlers and schemas are written once, with `Any` where the name of a kind
//! belongs.

use axum::Extension;
use serde::{Serialize, de::DeserializeOwned};
use umbel_core::catalog::Kind;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{RefOr, schema::Schema},
};
use utoipa_axum::{
    router::{OpenApiRouter, UtoipaMethodRouter},
    routes,
};

use super::super::Context;
use crate::model::{
    AuthoritySpec, CommandSpec, ConfigurationSpec, GroupSpec, PolicySpec, ProfileSpec, RoleSpec,
    RolloutSpec, SessionSpec, SettingSpec, SinkSpec, SiteSpec, StreamSpec, TemplateSpec, TokenSpec,
    TypeSpec, UserSpec, alert,
};

type Schemas = Vec<(String, RefOr<Schema>)>;

/// The routes of all kinds.
pub(in super::super) fn routes() -> OpenApiRouter<Context> {
    let mut router = OpenApiRouter::new();
    // Sessions have routes of their own.
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_written()) {
        for generic in [
            routes!(super::list, super::create),
            routes!(super::get, super::put, super::patch, super::delete),
            routes!(super::revisions),
        ] {
            router = router.routes(of_kind(generic, kind));
        }
    }
    router
}

/// Routes of any kind as those of one.
fn of_kind(
    (schemas, mut paths, methods): UtoipaMethodRouter<Context>,
    kind: Kind,
) -> UtoipaMethodRouter<Context> {
    let mut schemas: Schemas = in_words_of(kind, &schemas);
    schemas.extend(spec(kind));
    paths.paths = in_words_of(kind, &paths.paths);
    (schemas, paths, methods.layer(Extension(kind)))
}

/// A part of the description with the name of a kind in it.
fn in_words_of<T: Serialize + DeserializeOwned>(kind: Kind, part: &T) -> T {
    let capital = |words: &str| -> String {
        let words = words.split('-').map(|word| word.split_at(1));
        words
            .map(|(first, rest)| first.to_uppercase() + rest)
            .collect()
    };
    let text = serde_json::to_string(part).expect("a description is JSON");
    let text = text
        .replace("/api/v1/Anys", &format!("/api/v1/{}", kind.plural()))
        .replace("Anys", &capital(kind.plural()))
        .replace("Any", &capital(kind.singular()));
    serde_json::from_str(&text).expect("a name is all that changed")
}

/// The schemas of what a kind says.
fn spec(kind: Kind) -> Schemas {
    fn with_parts<T: ToSchema + PartialSchema>() -> Schemas {
        let mut schemas = vec![(T::name().into_owned(), T::schema())];
        T::schemas(&mut schemas);
        schemas
    }
    match kind {
        Kind::Site => with_parts::<SiteSpec>(),
        Kind::Sink => with_parts::<SinkSpec>(),
        Kind::AlertRule => with_parts::<alert::AlertRuleSpec>(),
        Kind::Channel => with_parts::<alert::ChannelSpec>(),
        Kind::Silence => with_parts::<alert::SilenceSpec>(),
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
        Kind::Rollout => with_parts::<RolloutSpec>(),
    }
}
