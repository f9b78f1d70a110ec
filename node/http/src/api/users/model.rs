//! API representation of the caller and of login sessions.

use std::collections::BTreeMap;

use serde::Serialize;
use umbel_core::{
    access::{AccessScope, Area, Permissions, Verb},
    time::Timestamp,
};
use umbel_services::{
    access::{AuthMethod, Principal},
    time::Moment,
    users::{Session, SessionView},
};
use utoipa::ToSchema;

/// The identity and permissions of the caller.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Me {
    /// A user (`anna`), a token (`token:deploy`), a device (`device:door-7`) or `local`.
    #[schema(example = "anna")]
    name: String,
    /// The customer ID, if the caller is an end user.
    #[serde(skip_serializing_if = "Option::is_none")]
    customer: Option<String>,
    /// The authentication method.
    by: AuthenticationMethod,
    /// The CSRF token, present with a session. Requests that change something send it in the `X-CSRF-Token` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    csrf: Option<String>,
    /// When the session or the JWT expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends_at: Option<Moment>,
    /// The path of the machine's key file. Returned to unauthenticated callers on this machine. Read access to the file grants
    /// all permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_file: Option<String>,
    /// The `read`, `write` and `delete` permissions by area. Each value is the query of the device scope, or `*` for all devices.
    #[schema(example = json!({"devices": {"read": "*", "write": "site:hq"}}))]
    rights: BTreeMap<String, BTreeMap<String, String>>,
}

/// An authentication method.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuthenticationMethod {
    /// A session cookie.
    Session,
    /// An API token.
    Token,
    /// A device certificate.
    Certificate,
    /// Local access from this machine.
    Local,
    /// No authentication.
    Nothing,
}

impl From<&AuthMethod> for AuthenticationMethod {
    fn from(method: &AuthMethod) -> Self {
        match method {
            AuthMethod::Session(_) => Self::Session,
            AuthMethod::Token(_) | AuthMethod::Jwt(_) => Self::Token,
            AuthMethod::Certificate(_) => Self::Certificate,
            AuthMethod::Local => Self::Local,
            AuthMethod::Anonymous => Self::Nothing,
        }
    }
}

impl Me {
    pub(crate) fn new(
        principal: &Principal,
        csrf: Option<&str>,
        expires_at: Option<Timestamp>,
    ) -> Self {
        Self {
            name: principal.name.as_ref().to_owned(),
            by: AuthenticationMethod::from(&principal.auth_method),
            customer: principal.customer().map(ToString::to_string),
            csrf: csrf.map(str::to_owned),
            ends_at: expires_at.map(Moment),
            key_file: None,
            rights: scopes_by_permission(&principal.permissions),
        }
    }

    pub(crate) fn from_session(session: &Session) -> Self {
        Self::new(
            &session.principal,
            Some(&session.csrf_token),
            Some(session.expires_at),
        )
    }
}

fn scopes_by_permission(permissions: &Permissions) -> BTreeMap<String, BTreeMap<String, String>> {
    let scope_text = |area, verb| match permissions.scope(area, verb) {
        AccessScope::Nothing => None,
        AccessScope::Devices(device_query) => Some(device_query.to_string()),
        AccessScope::Everything => Some("*".to_owned()),
    };
    let areas = Area::all().map(|area| {
        let verbs = Verb::ALL.into_iter();
        let verbs =
            verbs.filter_map(|verb| Some((verb.as_str().to_owned(), scope_text(area, verb)?)));
        (area.as_str().to_owned(), verbs.collect::<BTreeMap<_, _>>())
    });
    areas.filter(|(_, verbs)| !verbs.is_empty()).collect()
}

/// A login session.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LoginSession {
    /// The public ID of the session.
    id: String,
    /// The user name.
    user: String,
    /// The client address at login.
    address: Option<String>,
    /// The user agent of the client.
    agent: Option<String>,
    /// When the session began.
    made_at: Moment,
    /// When the session expires.
    ends_at: Moment,
    /// Whether this is the session of the current request.
    is_this: bool,
}

impl LoginSession {
    pub(crate) fn new(session: &SessionView, is_current: bool) -> Self {
        Self {
            id: session.id.as_str().to_owned(),
            user: session.user.as_str().to_owned(),
            address: session.address.map(|address| address.to_string()),
            agent: session.user_agent.clone(),
            made_at: session.created_at.into(),
            ends_at: session.expires_at.into(),
            is_this: is_current,
        }
    }
}

/// The login sessions of a user, at most 20.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LoginSessions {
    /// The sessions, sorted by ID.
    pub(crate) items: Vec<LoginSession>,
}

/// A page of the login sessions of all users.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UserSessions {
    /// The sessions, sorted by ID.
    pub(crate) items: Vec<LoginSession>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}
