//! Audit entries for attaching and detaching policies.

use umbel_core::{
    certificates::Certificate,
    json::{Json, JsonObject},
};
use umbel_services::certificates::policies::PolicyUpdate;

use super::Change;

/// Describes the change for the audit log.
pub(crate) fn policy_change((before, after): &PolicyUpdate) -> Change {
    if before.policies == after.policies {
        return Change::Nothing;
    }
    let names = |one: &Certificate| {
        let names = one.policies.iter();
        let names = names.map(|name| Json::Text(name.as_str().into()));
        ("policies".into(), Json::Array(names.collect()))
    };
    let certificate = Json::Text(after.id.to_string().into());
    let known = JsonObject::from_iter([names(before)]);
    let now = JsonObject::from_iter([names(after), ("certificate".into(), certificate)]);
    Change::replaced(Some(&known), &now)
}
