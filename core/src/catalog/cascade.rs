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
    let (kind, name) = (change.kind, &change.name);
    let theirs = |which: &dyn Fn(Kind) -> bool| {
        let theirs = catalog.required_by(Kind::User, name);
        let theirs = theirs.filter(|(kind, _)| which(*kind));
        theirs.map(|(kind, name)| (kind, name.clone())).collect()
    };
    match (kind, decision) {
        (Kind::User, Decision::Delete) => theirs(&user::is_owned_kind),
        (Kind::User, Decision::Put(made)) => {
            let before = catalog
                .get(kind, name)
                .map(|before| User::from_resource(before));
            let password = before.and_then(|before| before.password);
            if password.is_some() && password != User::from_resource(made).password {
                theirs(&|kind| kind == Kind::Session)
            } else {
                Vec::new()
            }
        },
        (Kind::Session, Decision::Put(made)) if catalog.get(kind, name).is_none() => {
            let user = Session::from_resource(made).map(|session| session.user);
            let ended = user.map(|user| session::sessions_to_evict(catalog, &user, now));
            let ended = ended.into_iter().flatten();
            ended.map(|name| (Kind::Session, name)).collect()
        },
        _ => Vec::new(),
    }
}
