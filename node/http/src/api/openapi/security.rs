//! Security schemes of the OpenAPI document.

use utoipa::{
    Modify,
    openapi::{
        OpenApi,
        security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme},
    },
};

/// Adds all authentication methods.
pub(super) struct SecuritySchemes;

impl Modify for SecuritySchemes {
    fn modify(&self, document: &mut OpenApi) {
        let components = document.components.get_or_insert_default();
        let token = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .bearer_format("umbel_pat_…")
            .description(Some("An API token"));
        let session = ApiKeyValue::with_description(
            "__Host-umbel",
            "The browser session cookie that POST /api/v1/login sets",
        );
        let csrf = ApiKeyValue::with_description(
            "X-CSRF-Token",
            "The `csrf` value from GET /api/v1/me. Required with a session, except for reads",
        );

        for (name, scheme) in [
            ("token", SecurityScheme::Http(token.build())),
            ("session", SecurityScheme::ApiKey(ApiKey::Cookie(session))),
            ("csrf", SecurityScheme::ApiKey(ApiKey::Header(csrf))),
        ] {
            components.add_security_scheme(name, scheme);
        }
    }
}
