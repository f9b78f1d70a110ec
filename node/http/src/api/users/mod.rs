//! Login, the current user and login sessions.

pub(super) mod login;
pub(super) mod login_link;
mod model;
pub(super) mod oidc;
pub(super) mod sessions;

use super::routes::{Route, routes};

pub(super) fn routes() -> Vec<Route> {
    routes![
        login::login,
        login_link::methods,
        login_link::login,
        oidc::authorize,
        oidc::callback,
        login::logout,
        login::me,
        login::change_password,
        sessions::list,
        sessions::end,
        sessions::list_all,
        sessions::end_any
    ]
}
