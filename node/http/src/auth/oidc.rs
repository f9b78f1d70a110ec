//! Somebody who proves to an identity provider who they are (OpenID Connect, the authorization code flow).

use std::net::IpAddr;

use super::Secret;

/// The way to the provider.
#[derive(Debug)]
pub struct Authorization {
    /// Which login it is: the provider says it again.
    pub state: String,
    /// Where the browser goes.
    pub url: String,
    /// What this browser has to bring when it comes back, and nobody else knows.
    pub secret: Secret,
}

/// Somebody who comes back from the provider.
#[derive(Debug)]
pub struct Callback {
    /// What the provider gave them, to be exchanged for its word on who they are.
    pub code: Secret,
    /// Which [`Authorization`] they say this belongs to.
    pub state: String,
    /// What their browser brings of it.
    pub secret: Secret,
    /// How the browser calls this server: `https://fleet.example.com:8444`.
    pub origin: String,
    /// Where the request comes from.
    pub address: IpAddr,
    /// What the client calls itself.
    pub agent: Option<String>,
}
