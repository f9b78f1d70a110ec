//! Login, the current user and login sessions.

pub(super) mod login;
pub(super) mod login_link;
mod model;
pub(super) mod oidc;
pub(super) mod sessions;
