//! Login sessions. Nodes create them, and users can list and delete them.

use std::{net::IpAddr, time::Duration};

use crate::{
    ids::Name,
    json::{Json, JsonObject, write_value},
    resource::{Catalog, InvalidField, Kind, Resource, ResourceRef, Spec, check_hash},
    time::Timestamp,
};

/// Maximum sessions per user. The one with the oldest secret is evicted. Active sessions rotate
/// their secret hourly.
const PER_USER_MAX: usize = 20;
/// Inactivity after which a session expires.
pub const SESSION_IDLE_TIMEOUT: Duration = Duration::from_hours(12);
/// Maximum lifetime of a session.
pub const SESSION_LIFETIME_MAX: Duration = Duration::from_hours(7 * 24);
/// Maximum lifetime of a single sign-on session, because the user's groups may change at the
/// identity provider.
pub const SSO_SESSION_LIFETIME_MAX: Duration = Duration::from_hours(12);
/// Maximum expired sessions deleted by one change.
const SWEEP_BATCH_SIZE: usize = 200;

/// A login session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub user: Name,
    /// The SHA-256 of the secret, in hex.
    pub secret_hash: Option<String>,
    /// The hash of the previous secret, which requests in flight may still carry.
    pub previous_hash: Option<String>,
    /// The token that mutating requests must send with the cookie.
    pub csrf_token: String,
    /// The client address at login.
    pub address: Option<IpAddr>,
    /// The client's user agent.
    pub user_agent: Option<String>,
    pub created_at: Timestamp,
    /// The expiry time. Activity extends it.
    pub expires_at: Timestamp,
}

impl Session {
    pub fn from_resource(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.fields())).ok()
    }

    /// Serializes the session as a spec.
    pub fn spec(&self) -> String {
        let text = |text: &str| Json::Text(text.into());
        let mut fields = JsonObject::default();
        fields.insert("user", text(self.user.as_str()));
        fields.insert("csrf", text(&self.csrf_token));
        for (name, value) in [
            ("secret", self.secret_hash.clone()),
            ("previous", self.previous_hash.clone()),
            ("address", self.address.map(|address| address.to_string())),
            ("agent", self.user_agent.clone()),
            ("made_at", Some(self.created_at.rfc3339())),
            ("ends_at", Some(self.expires_at.rfc3339())),
        ] {
            if let Some(value) = value {
                fields.insert(name, text(&value));
            }
        }

        let mut spec = String::new();
        write_value(&mut spec, &Json::Object(fields));
        spec
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let session = read(spec)?;
    Ok(vec![ResourceRef {
        kind: Kind::User,
        name: session.user,
        pointer: spec.pointer("user"),
    }])
}

fn read(spec: &Spec<'_>) -> Result<Session, InvalidField> {
    let fields = ["user", "secret", "previous", "csrf", "address", "agent"];
    spec.deny_unknown_fields(&[&fields[..], &["made_at", "ends_at"]].concat())?;
    check_hash(spec, "secret")?;
    check_hash(spec, "previous")?;

    let missing_error = |field| spec.error(field, "is required");
    let address = spec.text("address")?.map(str::parse).transpose();
    Ok(Session {
        user: spec.name("user")?.ok_or_else(|| missing_error("user"))?,
        secret_hash: spec.text("secret")?.map(str::to_owned),
        previous_hash: spec.text("previous")?.map(str::to_owned),
        csrf_token: spec
            .text("csrf")?
            .ok_or_else(|| missing_error("csrf"))?
            .to_owned(),
        address: address.map_err(|_error| spec.error("address", "must be an IP address"))?,
        user_agent: spec.text("agent")?.map(str::to_owned),
        created_at: spec
            .timestamp("made_at")?
            .ok_or_else(|| missing_error("made_at"))?,
        expires_at: spec
            .timestamp("ends_at")?
            .ok_or_else(|| missing_error("ends_at"))?,
    })
}

/// Returns the sessions to delete when `user` logs in: expired sessions of any user, and this
/// user's oldest ones beyond the limit.
pub(crate) fn sessions_to_evict(catalog: &Catalog, user: &Name, now: Timestamp) -> Vec<Name> {
    let is_expired = |resource: &Resource| now.since(resource.changed_at) > SESSION_IDLE_TIMEOUT;
    let sessions = catalog.list(Kind::Session, None);
    let expired = sessions.filter(|(_, session)| is_expired(session));
    let mut evicted: Vec<Name> = expired
        .take(SWEEP_BATCH_SIZE)
        .map(|(name, _)| name.clone())
        .collect();

    let user_sessions = catalog.required_by(Kind::User, user);
    let user_sessions = user_sessions.filter(|(kind, _)| *kind == Kind::Session);
    let user_sessions =
        user_sessions.filter_map(|(kind, name)| Some((catalog.get(kind, name)?, name)));
    let mut user_sessions: Vec<_> = user_sessions
        .filter(|(session, _)| !is_expired(session))
        .collect();
    user_sessions.sort_by_key(|(session, _)| session.revision);

    let excess = (user_sessions.len() + 1).saturating_sub(PER_USER_MAX);
    let excess = user_sessions.into_iter().take(excess);
    evicted.extend(excess.map(|(_, name)| name.clone()));
    evicted
}
