//! The schema of authorizers. They are managed as catalog resources.

use utoipa::ToSchema;

/// An external service that authenticates clients.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct AuthorizerSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The dialect: `aws` (custom authorizer), `http` (as in EMQX) or `jwt`.
    #[schema(example = "http")]
    r#type: String,
    /// The HTTPS address of the service. For `jwt`, the address of the key set (JWKS).
    #[schema(example = "https://auth.example.com/mqtt")]
    url: String,
    /// CA certificates (PEM) that verify the service. Default: the CAs of the system.
    #[schema(required = false)]
    ca: String,
    /// The `Authorization` header of each request.
    #[schema(required = false)]
    authorization: String,
    /// `apps` (default), or `devices` if the service checks that the client ID belongs to the client.
    #[schema(required = false)]
    clients: String,
    /// With `clients: devices`: devices also get what the policies of their groups allow. `Deny` statements always apply.
    #[schema(required = false)]
    group_allows: bool,
    /// How long a node reuses a decision or a key set, from `0s` to `1h`. Default: `1m`.
    #[schema(required = false)]
    cache_for: String,
    /// The policy of a client whose response or token has no `acl`.
    #[schema(required = false)]
    policy: String,
    /// An end-user role for all clients. Their tokens then also work for the HTTPS API.
    #[schema(required = false)]
    role: String,
    /// The name of the parameter that holds the client's token.
    #[schema(required = false)]
    token_key: String,
    /// RSA public keys (PEM). If set, one of them must have signed the token.
    #[schema(required = false, max_items = 2)]
    signing_keys: Vec<String>,
    /// Clients may also select this `aws` authorizer on a listener that has an `http` or `jwt` authorizer.
    #[schema(required = false)]
    all_listeners: bool,
    /// The required `iss` claim.
    #[schema(required = false)]
    issuer: String,
    /// The required `aud` claim.
    #[schema(required = false)]
    audience: String,
    /// The claim that must contain `audience`. Use `client_id` for the access tokens of Amazon Cognito. Default: `aud`.
    #[schema(required = false)]
    audience_claim: String,
    /// Reject all clients.
    #[schema(required = false)]
    disabled: bool,
}
