//! What goes together with a change of the catalog.

use super::change::{Change, Decision};
use crate::{
    ids::Name,
    resource::{Catalog, Kind},
    time::Timestamp,
    users::{Session, User, session, user},
};

/// The resources that are taken away together with a change that was decided:
///
/// * a user's tokens and sessions go with the user, and the sessions also with the password;
/// * a new session ends the oldest one if the user has too many, and those that are over.
pub fn gone_with(
    catalog: &Catalog,
    change: &Change,
    decision: &Decision,
    now: Timestamp,
) -> Vec<(Kind, Name)> {
    let (kind, name) = (change.kind, &change.name);
    let theirs = |which: &dyn Fn(Kind) -> bool| {
        let theirs = catalog.users(Kind::User, name);
        let theirs = theirs.filter(|(kind, _)| which(*kind));
        theirs.map(|(kind, name)| (kind, name.clone())).collect()
    };
    match (kind, decision) {
        (Kind::User, Decision::Delete) => theirs(&user::belongs),
        (Kind::User, Decision::Put(made)) => {
            let before = catalog.get(kind, name).map(|before| User::of(before));
            let password = before.and_then(|before| before.password);
            if password.is_some() && password != User::of(made).password {
                theirs(&|kind| kind == Kind::Session)
            } else {
                Vec::new()
            }
        },
        (Kind::Session, Decision::Put(made)) if catalog.get(kind, name).is_none() => {
            let user = Session::of(made).map(|session| session.user);
            let ended = user.map(|user| session::ended(catalog, &user, now));
            let ended = ended.into_iter().flatten();
            ended.map(|name| (Kind::Session, name)).collect()
        },
        _ => Vec::new(),
    }
}
