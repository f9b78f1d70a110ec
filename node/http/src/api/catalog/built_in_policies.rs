//! The built-in MQTT policies. They are not resources, so the list of policies omits them.

use axum::{Json, extract::State};
use serde::Serialize;
use serde_json::Value;
use umbel_core::{catalog::Kind, ids::Name, policy::built_in};
use utoipa::ToSchema;

use super::read;
use crate::api::{Context, openapi::problems::CommonErrors};

/// Name, document, whether it can be overridden, and description.
const POLICIES: [(&str, &str, bool, &str); 4] = [
    (
        "device",
        built_in::DEVICE,
        true,
        "Applies to devices that get no policy from their certificate, groups or profile.",
    ),
    (
        "app",
        built_in::APP,
        true,
        "Applies to the MQTT users of the configuration file that have no policy.",
    ),
    (
        "anonymous",
        built_in::OPEN,
        false,
        "Applies to the clients of anonymous listeners.",
    ),
    (
        "bootstrap",
        built_in::CLAIM,
        false,
        "Applies to clients with a bootstrap certificate. It allows only provisioning.",
    ),
];

/// A built-in MQTT policy.
#[derive(Serialize, ToSchema)]
struct BuiltInPolicy {
    /// The name.
    name: &'static str,
    /// The clients that the policy applies to.
    description: &'static str,
    /// The policy document.
    #[schema(value_type = Object)]
    spec: Value,
    /// Whether a policy with the same name replaces this one.
    overridable: bool,
    /// The source that overrides the policy: `catalog`, or the path of a file on the responding
    /// node.
    #[serde(skip_serializing_if = "Option::is_none")]
    overridden_by: Option<String>,
}

/// All built-in policies.
#[derive(Serialize, ToSchema)]
pub(crate) struct BuiltInPolicies {
    /// The policies.
    items: Vec<BuiltInPolicy>,
}

/// List the built-in MQTT policies.
#[umbel_macros::route(
    get,
    path = "/api/v1/built-in-policies",
    permission = Scoped(Catalog(Kind::Policy), Read),
    operation_id = "listBuiltInPolicies",
    tag = "catalog",
    responses((status = 200, description = "The policies", body = BuiltInPolicies), CommonErrors)
)]
pub(crate) async fn list(State(context): State<Context>) -> Json<BuiltInPolicies> {
    let items = POLICIES.map(|(name, document, overridable, description)| BuiltInPolicy {
        name,
        description,
        spec: serde_json::from_str(document).expect("a built-in policy is JSON"),
        overridable,
        overridden_by: overridden_by(&context, name).filter(|_| overridable),
    });
    Json(BuiltInPolicies {
        items: items.into(),
    })
}

/// A file takes precedence over the catalog.
fn overridden_by(context: &Context, name: &str) -> Option<String> {
    let mut configured_resources = context.services.catalog.configured().iter();
    if let Some(configured) =
        configured_resources.find(|resource| resource.kind == Kind::Policy && resource.name == name)
    {
        return Some(configured.file.clone());
    }
    let name = Name::parse(name).ok()?;
    read(context, |catalog| {
        catalog
            .get(Kind::Policy, &name)
            .map(|_| "catalog".to_owned())
    })
}
