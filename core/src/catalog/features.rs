//! Parts of specs that release 0.2 cannot read. A node of that release would ignore the whole resource.

use serde_json::{Value, json};

use super::{Change, Verb};
use crate::{
    cluster::Release,
    policy::{Policy, PolicyOperation, SUBJECT_VARIABLE},
    resource::{ChangeError, HOLD_SETTING, Kind},
};

/// The kind, and a word that only the new part contains. Policies and templates may also be embedded in other kinds, as text.
const SINCE_0_3: [(Option<Kind>, &str); 12] = [
    (Some(Kind::Stream), "time_zone"),
    (Some(Kind::Stream), "\"units\":"),
    (None, "iot:Connection.Thing.IsAttached"),
    (None, "ThingPrincipalType"),
    (Some(Kind::Policy), "\"Condition\""),
    (Some(Kind::Template), "\"Condition"),
    (None, "iot:Connection.Thing.Attributes"),
    (None, "iot:Connection.Thing.ThingTypeName"),
    (None, "iot:Certificate."),
    (None, "aws:SourceIp"),
    (Some(Kind::Rollout), "\"firmware\":{\"artifact\""),
    (Some(Kind::Rollout), "${umbel:artifact"),
];

const SHARED_FILTER: &str = "topicfilter/$share/";

/// A spec can contain a template as text, which can contain a policy as text.
const DOCUMENT_LEVELS: usize = 3;

/// Removes optional JSON escapes such as `\/`, which would hide a keyword from a text search.
fn without_escapes(text: &str, levels: usize) -> String {
    if levels > 0
        && text.contains('\\')
        && let Ok(mut document) = serde_json::from_str::<Value>(text)
    {
        unescape_embedded(&mut document, levels - 1);
        return document.to_string();
    }
    text.to_owned()
}

fn unescape_embedded(value: &mut Value, levels: usize) {
    match value {
        Value::Object(fields) => {
            for field in fields.values_mut() {
                unescape_embedded(field, levels);
            }
        },
        Value::Array(items) => {
            for item in items {
                unescape_embedded(item, levels);
            }
        },
        Value::String(text) => *text = without_escapes(text, levels),
        Value::Null | Value::Bool(_) | Value::Number(_) => {},
    }
}

/// Whether release 0.3 rejects an embedded policy. There, a shared filter matches nothing, like a shared topic.
fn depends_on_shared_filter(value: &Value) -> bool {
    if let Some(statements) = value.get("Statement") {
        let text = json!({"Version": "2012-10-17", "Statement": statements}).to_string();
        return text.contains(SHARED_FILTER)
            && Policy::parse(&text.replace(SHARED_FILTER, "topic/$share/")).is_err();
    }

    match value {
        Value::Object(fields) => fields.values().any(depends_on_shared_filter),
        Value::Array(items) => items.iter().any(depends_on_shared_filter),
        Value::String(text) => {
            text.contains(SHARED_FILTER)
                && serde_json::from_str::<Value>(text)
                    .ok()
                    .as_ref()
                    .is_none_or(depends_on_shared_filter)
        },
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns a part of a spec that release 0.3 cannot read.
fn needs_0_4(kind: Kind, spec: &str) -> Option<&'static str> {
    // Release 0.3 would ignore such a policy, including its `Deny` statements.
    if spec.contains(SUBJECT_VARIABLE) {
        Some(SUBJECT_VARIABLE)
    } else if matches!(kind, Kind::Policy | Kind::Template | Kind::Authority) {
        if spec.contains("NotResource") {
            return Some("NotResource");
        }
        depends_on_shared_filter(&spec.into()).then_some(SHARED_FILTER)
    } else if kind == Kind::Type {
        crate::json::members(spec)
            .ok()?
            .get("shadows")
            .map(|_| "shadows")
    } else if kind == Kind::Configuration {
        crate::configurations::has_schema_of_0_4(&crate::json::members(spec).ok()?)
            .then_some("a keyword of this schema")
    } else if kind == Kind::Profile {
        crate::profiles::spec::needs_0_4(spec)
    } else if kind == Kind::Stream && spec.contains("\"metric_prefix\"") {
        Some("metric_prefix")
    } else if kind == Kind::Rule {
        crate::rules::needs_0_4(spec)
    } else if kind == Kind::Authorizer {
        crate::authorizers::needs_0_4(spec)
    } else if kind == Kind::Rollout && crate::artifacts::urls::has_lifetime_option(spec) {
        Some("expires_in")
    } else if kind == Kind::Artifact && spec.contains("\"device_types\"") {
        Some("device_types")
    } else if kind == Kind::AlertRule && spec.contains("\"rollout_failures\"") {
        Some("rollout_failures")
    } else if kind == Kind::AlertRule && spec.contains("\"device_import\"") {
        Some("device_import")
    } else {
        kind.schema()?.needs_0_4(&crate::json::members(spec).ok()?)
    }
}

impl Change {
    /// Rejects a change that the oldest release in the cluster could not read.
    pub fn check_release(&self, oldest_release: Release) -> Result<(), ChangeError> {
        if oldest_release < Release::V0_4
            && let Verb::Create(spec)
            | Verb::Replace(spec)
            | Verb::Merge(spec)
            | Verb::Mirror(spec)
            | Verb::CreateFirst(spec)
            | Verb::EditVersions(PolicyOperation::Add { document: spec, .. }) = &self.verb
            && let Some(feature) = needs_0_4(self.kind, &without_escapes(spec, DOCUMENT_LEVELS))
        {
            return Err(ChangeError::State(format!(
                "{feature} needs release 0.4 on every node, without `cluster.hold_release`; `umbel ctl node list` shows which to upgrade"
            )));
        }

        match self.needs_0_3() {
            Some(feature) if oldest_release < Release::V0_3 => Err(ChangeError::State(format!(
                "`{feature}` needs release 0.3 on every node; `umbel ctl node list` shows which to upgrade"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The part of the change that needs release 0.3 on every node, if any.
    pub(crate) fn needs_0_3(&self) -> Option<&'static str> {
        if matches!(self.kind, Kind::Authorizer | Kind::Rule | Kind::Artifact) {
            return Some(self.kind.singular());
        }

        let text = match &self.verb {
            Verb::Create(text)
            | Verb::Replace(text)
            | Verb::Merge(text)
            | Verb::CreateFirst(text)
            | Verb::Mirror(text)
            | Verb::EditVersions(PolicyOperation::Add { document: text, .. }) => text,
            Verb::Delete | Verb::EditVersions(_) | Verb::ControlRollout(_) => return None,
        };
        if self.kind == Kind::Setting && self.name.as_str() == HOLD_SETTING {
            return Some(HOLD_SETTING);
        }

        // Release 0.2 knows this one certificate variable.
        let text = without_escapes(text, DOCUMENT_LEVELS)
            .replace("${iot:Certificate.Subject.CommonName}", "");
        let matches_kind = |kind: Option<Kind>| kind.is_none_or(|kind| kind == self.kind);
        let mut features = SINCE_0_3.into_iter();
        let (_, keyword) =
            features.find(|(kind, keyword)| matches_kind(*kind) && text.contains(keyword))?;
        keyword.trim_start_matches('"').split('"').next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{catalog::Conditions, ids::Name};

    fn change(kind: Kind, verb: Verb) -> Change {
        Change {
            kind,
            name: Name::parse("n").unwrap(),
            verb,
            conditions: Conditions::default(),
            caller: "test".to_owned(),
        }
    }

    #[test]
    fn shadow_contracts_are_rejected_until_every_node_runs_0_4() {
        for (spec, is_new) in [
            (r#"{"shadows":{}}"#, true),
            (r#"{"tags":{"shadows":"a"}}"#, false),
        ] {
            let change = change(Kind::Type, Verb::Merge(spec.to_owned()));
            assert_eq!(change.check_release(Release::V0_3).is_err(), is_new);
            assert!(change.check_release(Release::V0_4).is_ok());
        }
    }

    #[test]
    fn new_policy_resources_are_rejected_until_every_node_runs_0_4() {
        for spec in [
            r#"{"NotResource":"topic/a"}"#,
            r#"{"Resource":"topicfilter/$share/g/a"}"#,
        ] {
            let change = change(Kind::Policy, Verb::Replace(spec.to_owned()));
            assert!(change.check_release(Release::V0_3).is_err());
            assert!(change.check_release(Release::V0_4).is_ok());
        }
    }

    #[test]
    fn a_json_escape_does_not_hide_a_new_feature() {
        for (policy, release) in [
            (r#"{"Resource":"topicfilter\/$share\/g\/a"}"#, Release::V0_3),
            (r#"{"Not\u0052esource":"topic/a"}"#, Release::V0_3),
            (r#"{"\u0043ondition":{}}"#, Release::V0_2),
        ] {
            let template = json!({"PolicyDocument": policy}).to_string();
            for (kind, spec) in [
                (Kind::Policy, policy.to_owned()),
                (Kind::Template, json!({"document": template}).to_string()),
            ] {
                let change = change(kind, Verb::Create(spec));
                assert!(change.check_release(release).is_err(), "{kind} {policy}");
                assert!(change.check_release(Release::V0_4).is_ok());
            }
        }
    }

    #[test]
    fn the_subject_variable_is_rejected_until_every_node_runs_0_4() {
        for kind in [Kind::Policy, Kind::Template] {
            let spec = r#"{"Resource":"topic/${umbel:Subject}"}"#;
            let change = change(kind, Verb::Replace(spec.to_owned()));
            assert!(change.check_release(Release::V0_3).is_err());
            assert!(change.check_release(Release::V0_4).is_ok());
        }
    }

    #[test]
    fn new_fields_of_authorizers_are_rejected_until_every_node_runs_0_4() {
        for field in ["all_listeners", "audience_claim", "group_allows", "url"] {
            let change = change(Kind::Authorizer, Verb::Merge(format!(r#"{{"{field}":1}}"#)));
            assert_eq!(change.check_release(Release::V0_3).is_ok(), field == "url");
            assert!(change.check_release(Release::V0_4).is_ok(), "{field}");
        }
    }

    #[test]
    fn new_parts_of_sinks_are_rejected_until_every_node_runs_0_4() {
        for (spec, is_new) in [
            (r#"{"type":"sqs"}"#, true),
            (r#"{"format":"plain"}"#, true),
            (r#"{"compression":"none"}"#, true),
            (r#"{"refresh_retained":true}"#, true),
            (r#"{"mqtt_version":5}"#, true),
            (r#"{"mqtt_version":null}"#, false),
            (r#"{"format":"cloudevents","topic":"plain"}"#, false),
        ] {
            let change = change(Kind::Sink, Verb::Merge(spec.to_owned()));
            assert_eq!(change.check_release(Release::V0_3).is_err(), is_new);
            assert!(change.check_release(Release::V0_4).is_ok(), "{spec}");
        }
    }

    #[test]
    fn new_firmware_options_are_rejected_until_every_node_runs_0_4() {
        for (kind, spec, is_new) in [
            (Kind::Artifact, r#"{"device_types":["door"]}"#, true),
            (Kind::AlertRule, r#"{"type":"rollout_failures"}"#, true),
            (Kind::AlertRule, r#"{"type":"device_import"}"#, true),
            (
                Kind::Rollout,
                r#"{"action":{"firmware":{"force":true}}}"#,
                true,
            ),
            (
                Kind::Rollout,
                r#"{"a":"${umbel:artifact:a?expires_in=2h}"}"#,
                true,
            ),
            (
                Kind::Rollout,
                r#"{"action":{"job":{"document":{"force":true}}}}"#,
                false,
            ),
        ] {
            let change = change(kind, Verb::Merge(spec.to_owned()));
            assert_eq!(
                change.check_release(Release::V0_3).is_err(),
                is_new,
                "{spec}"
            );
            assert!(change.check_release(Release::V0_4).is_ok(), "{spec}");
        }
    }

    #[test]
    fn new_parts_of_rules_are_rejected_until_every_node_runs_0_4() {
        for (spec, is_new) in [
            (r#"{"any_device":true}"#, true),
            (r#"{"merge_objects":true}"#, true),
            (r#"{"error_action":{"resource":"f"}}"#, true),
            (r#"{"actions":[{"topic":"${GET_THING_SHADOW(a)}"}]}"#, true),
            (r#"{"sql":"SELECT get_thing_shadow(a)"}"#, true),
            (r#"{"sql":"SELECT a -- b"}"#, true),
            (r#"{"sql":"SELECT a IN (true)"}"#, true),
            (r#"{"sql":"SELECT a IN (topic(2))"}"#, true),
            (r#"{"sql":"SELECT a-- 1"}"#, false),
            (r#"{"sql":"SELECT a IN (1, 2)"}"#, true),
            (r#"{"sql":"SELECT any_device IN (b) FROM 'a--b'"}"#, false),
        ] {
            let change = change(Kind::Rule, Verb::Merge(spec.to_owned()));
            assert_eq!(
                change.check_release(Release::V0_3).is_err(),
                is_new,
                "{spec}"
            );
            assert!(change.check_release(Release::V0_4).is_ok(), "{spec}");
        }
    }

    #[test]
    fn a_new_field_is_rejected_until_every_node_runs_0_3() {
        for (kind, field) in [
            (Kind::Stream, "time_zone"),
            (Kind::Stream, "units"),
            (Kind::Policy, "iot:Connection.Thing.IsAttached"),
            (Kind::Template, "ThingPrincipalType"),
        ] {
            for verb in [Verb::Create, Verb::Replace, Verb::Merge, Verb::Mirror] {
                let change = change(kind, verb(format!(r#"{{"{field}":"x"}}"#)));
                let error = change.check_release(Release::V0_2).unwrap_err().to_string();
                assert!(error.contains(field), "{error}");
                assert!(change.check_release(Release::V0_3).is_ok(), "{field}");
            }
        }
    }

    #[test]
    fn a_hold_is_rejected_while_a_node_would_ignore_it() {
        let hold = Change {
            name: Name::parse(HOLD_SETTING).unwrap(),
            ..change(Kind::Setting, Verb::Replace("{}".to_owned()))
        };
        assert!(hold.check_release(Release::V0_2).is_err());
        assert!(hold.check_release(Release::V0_3).is_ok());
    }

    #[test]
    fn specs_that_release_0_2_can_read_are_accepted_during_an_upgrade() {
        for (kind, spec) in [
            (Kind::Site, r#"{"time_zone":"Europe/Berlin"}"#),
            (Kind::Stream, r#"{"time_pointer":"/at"}"#),
            (Kind::Stream, r#"{"topics":["units"]}"#),
        ] {
            let change = change(kind, Verb::Replace(spec.to_owned()));
            assert!(change.check_release(Release::V0_2).is_ok(), "{spec}");
        }
    }

    #[test]
    fn a_shared_filter_beside_another_one_is_accepted_during_an_upgrade() {
        let resources = ["topicfilter/$share/g/a", "topicfilter/a"];
        let statement =
            json!({"Effect": "Allow", "Action": "iot:Subscribe", "Resource": resources});
        let verb = Verb::Merge(json!({"Statement": [statement]}).to_string());
        assert!(
            change(Kind::Policy, verb)
                .check_release(Release::V0_3)
                .is_ok()
        );
    }
}
