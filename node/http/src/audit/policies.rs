//! Audit entries for attaching and detaching policies.

use umbel_core::{
    certificates::Certificate,
    json::{Json, Members},
};
use umbel_services::certificates::policies::Changed;

use super::Change;

/// What the audit log says of such a change.
pub(crate) fn policy_change((before, after): &Changed) -> Change {
    if before.policies == after.policies {
        return Change::Nothing;
    }
    let names = |one: &Certificate| {
        let names = one.policies.iter();
        let names = names.map(|name| Json::Text(name.as_str().into()));
        ("policies".into(), Json::Array(names.collect()))
    };
    let certificate = Json::Text(after.id.to_string().into());
    let known = Members::from_iter([names(before)]);
    let now = Members::from_iter([names(after), ("certificate".into(), certificate)]);
    Change::replaced(Some(&known), &now)
}
