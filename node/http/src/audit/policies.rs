//! Audit entries for attaching and detaching policies.

use umbel_core::{
    certificates::Certificate,
    json::{Json, JsonObject},
};
use umbel_services::certificates::policies::PolicyUpdate;

use super::Change;

/// Describes the change for the audit log.
pub(crate) fn policy_change((before, after): &PolicyUpdate) -> Change {
    if before.grants_same_access(after) {
        return Change::Nothing;
    }

    let policy_names = |record: &Certificate| {
        let names = record.policies.iter();
        let names = names.map(|name| Json::Text(name.as_str().into()));
        ("policies".into(), Json::Array(names.collect()))
    };
    let certificate_id = Json::Text(after.id.to_string().into());
    let mut old_fields = JsonObject::from_iter([policy_names(before)]);
    let mut new_fields =
        JsonObject::from_iter([policy_names(after), ("certificate".into(), certificate_id)]);

    if before.inline_policies != after.inline_policies {
        for (fields, record) in [(&mut old_fields, before), (&mut new_fields, after)] {
            let documents = record.inline_policies.iter();
            let documents =
                documents.map(|(name, text)| (name.as_str().into(), Json::Text((&**text).into())));
            fields.insert("inline_policies", Json::Object(documents.collect()));
        }
    }
    Change::replaced(Some(&old_fields), &new_fields)
}
