//! Cascading deletions.

use super::change::{Change, Decision};
use crate::{
    ids::Name,
    resource::{Catalog, Kind},
    time::Timestamp,
    users::{Session, User, session, user},
};

/// Returns the resources to delete along with an accepted change:
///
/// * Deleting a user deletes their tokens and sessions. Changing the password deletes their
///   sessions.
/// * Creating a session deletes expired sessions, and the oldest one if the user has too many.
pub fn cascading_deletes(
    catalog: &Catalog,
    change: &Change,
    decision: &Decision,
    now: Timestamp,
) -> Vec<(Kind, Name)> {
    let kind = change.kind;
    let name = &change.name;
    let owned_resources = |is_selected: &dyn Fn(Kind) -> bool| {
        let owned = catalog.required_by(Kind::User, name);
        let owned = owned.filter(|(kind, _)| is_selected(*kind));
        owned.map(|(kind, name)| (kind, name.clone())).collect()
    };

    match (kind, decision) {
        (Kind::User, Decision::Delete) => owned_resources(&user::is_owned_kind),
        (Kind::User, Decision::Put(resource)) => {
            let previous = catalog
                .get(kind, name)
                .map(|previous| User::from_resource(previous));
            let old_password_hash = previous.and_then(|previous| previous.password_hash);
            if old_password_hash.is_some()
                && old_password_hash != User::from_resource(resource).password_hash
            {
                owned_resources(&|kind| kind == Kind::Session)
            } else {
                Vec::new()
            }
        },
        (Kind::Session, Decision::Put(resource)) if catalog.get(kind, name).is_none() => {
            let user = Session::from_resource(resource).map(|session| session.user);
            let evicted = user.map(|user| session::sessions_to_evict(catalog, &user, now));
            let evicted = evicted.into_iter().flatten();
            evicted.map(|name| (Kind::Session, name)).collect()
        },
        _ => Vec::new(),
    }
}
