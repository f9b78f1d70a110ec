//! A session: somebody who logged in. Nodes make them; people look at them and end them.

use std::{net::IpAddr, time::Duration};

use crate::{
    ids::Name,
    json::{Json, Members, write_value},
    resource::{Catalog, Fault, Kind, Resource, Spec, Use, check_hash},
    time::Timestamp,
};

/// Sessions of one user; the one whose secret is the oldest goes: one in use gets another each hour.
const OF_A_USER_MAX: usize = 20;
/// A session ends when nothing came for so long …
pub const IDLE_MAX: Duration = Duration::from_hours(12);
/// … and after this in any case.
pub const LIFE_MAX: Duration = Duration::from_hours(7 * 24);
/// … and after this if an identity provider let its user in, who may have other groups by then.
pub const SIGNED_ON_MAX: Duration = Duration::from_hours(12);
/// Sessions that ended and are cleared away with one change.
const SWEPT_MAX: usize = 200;

/// What is known of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Whose it is.
    pub user: Name,
    /// SHA-256 of its secret, in hexadecimal digits.
    pub secret: Option<String>,
    /// That of the secret before, which requests on their way may still bring.
    pub previous: Option<String>,
    /// What requests bring beside the cookie if they change something.
    pub csrf: String,
    /// Where the login came from.
    pub address: Option<IpAddr>,
    /// What the client calls itself.
    pub agent: Option<String>,
    /// When it began.
    pub made_at: Timestamp,
    /// When it ends, unless it is used.
    pub ends_at: Timestamp,
}

impl Session {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.members())).ok()
    }

    /// The same as a resource says it.
    pub fn spec(&self) -> String {
        let text = |text: &str| Json::Text(text.into());
        let mut members = Members::default();
        members.insert("user", text(self.user.as_str()));
        members.insert("csrf", text(&self.csrf));
        for (name, value) in [
            ("secret", self.secret.clone()),
            ("previous", self.previous.clone()),
            ("address", self.address.map(|address| address.to_string())),
            ("agent", self.agent.clone()),
            ("made_at", Some(self.made_at.rfc3339())),
            ("ends_at", Some(self.ends_at.rfc3339())),
        ] {
            if let Some(value) = value {
                members.insert(name, text(&value));
            }
        }
        let mut spec = String::new();
        write_value(&mut spec, &Json::Object(members));
        spec
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    let session = read(spec)?;
    Ok(vec![Use {
        kind: Kind::User,
        name: session.user,
        pointer: spec.pointer("user"),
    }])
}

fn read(spec: &Spec<'_>) -> Result<Session, Fault> {
    let known = ["user", "secret", "previous", "csrf", "address", "agent"];
    spec.only(&[&known[..], &["made_at", "ends_at"]].concat())?;
    check_hash(spec, "secret")?;
    check_hash(spec, "previous")?;
    let missing = |member| spec.fault(member, "is required");
    let address = spec.text("address")?.map(str::parse).transpose();
    Ok(Session {
        user: spec.name("user")?.ok_or_else(|| missing("user"))?,
        secret: spec.text("secret")?.map(str::to_owned),
        previous: spec.text("previous")?.map(str::to_owned),
        csrf: spec
            .text("csrf")?
            .ok_or_else(|| missing("csrf"))?
            .to_owned(),
        address: address.map_err(|_not| spec.fault("address", "must be an IP address"))?,
        agent: spec.text("agent")?.map(str::to_owned),
        made_at: spec.moment("made_at")?.ok_or_else(|| missing("made_at"))?,
        ends_at: spec.moment("ends_at")?.ok_or_else(|| missing("ends_at"))?,
    })
}

/// The sessions that a new one of this user ends: those that are over, whose ever they are, and the oldest of the user's
/// if there are too many.
pub(crate) fn ended(catalog: &Catalog, user: &Name, now: Timestamp) -> Vec<Name> {
    let is_over = |resource: &Resource| now.since(resource.changed_at) > IDLE_MAX;
    let all = catalog.list(Kind::Session, None);
    let over = all.filter(|(_, session)| is_over(session));
    let mut ended: Vec<Name> = over.take(SWEPT_MAX).map(|(name, _)| name.clone()).collect();
    let theirs = catalog.users(Kind::User, user);
    let theirs = theirs.filter(|(kind, _)| *kind == Kind::Session);
    let theirs = theirs.filter_map(|(kind, name)| Some((catalog.get(kind, name)?, name)));
    let mut theirs: Vec<_> = theirs.filter(|(session, _)| !is_over(session)).collect();
    theirs.sort_by_key(|(session, _)| session.revision);
    let spare = (theirs.len() + 1).saturating_sub(OF_A_USER_MAX);
    let spare = theirs.into_iter().take(spare);
    ended.extend(spare.map(|(_, name)| name.clone()));
    ended
}
