//! Tests of policy versions.

use super::*;
use crate::policy::{Policy, PolicyOperation, Versions};

fn allowing(topic: &str) -> String {
    format!(
        r#"{{"Statement":[{{"Action":"iot:Publish","Effect":"Allow","Resource":"topic/{topic}"}}],"Version":"2012-10-17"}}"#
    )
}

fn revise(how: PolicyOperation) -> Change {
    change(Kind::Policy, "lamps", Verb::Revise(how))
}

fn add(topic: &str, is_default: bool) -> Change {
    let document = allowing(topic);
    revise(PolicyOperation::Add {
        document,
        is_default,
    })
}

impl Fixture {
    fn versions(&self) -> Versions {
        let policy = self.catalog.get(Kind::Policy, &name("lamps"));
        Versions::from_resource(policy.expect("lamps"))
    }

    /// Returns all version numbers and the default.
    fn numbers(&self) -> (Vec<u64>, u64) {
        let versions = self.versions();
        (versions.by_number.into_keys().collect(), versions.default)
    }

    /// Returns the displayed document.
    fn default_document(&self) -> String {
        let stored = self.spec(Kind::Policy, "lamps");
        Kind::Policy.redact(stored).into_owned()
    }
}

#[test]
fn a_policy_has_five_versions_and_no_number_twice() {
    let mut world = Fixture::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    assert_eq!(world.numbers(), (vec![1], 1));
    for topic in ["2", "3", "4", "5"] {
        world.decide(&add(topic, topic == "3")).unwrap();
    }
    assert_eq!(world.numbers(), (vec![1, 2, 3, 4, 5], 3));
    assert_eq!(world.default_document(), allowing("3"));

    let sixth = world.decide(&add("6", false));
    assert!(matches!(sixth, Err(ChangeError::Full { max: 5, .. })));
    let in_use = world.decide(&revise(PolicyOperation::Remove(3)));
    assert!(
        matches!(in_use, Err(ChangeError::InUse { .. })),
        "the default version cannot be deleted"
    );

    world.decide(&revise(PolicyOperation::Choose(1))).unwrap();
    assert_eq!(world.default_document(), allowing("1"));
    world.decide(&revise(PolicyOperation::Remove(5))).unwrap();
    world.decide(&add("6", false)).unwrap();
    assert_eq!(world.numbers(), (vec![1, 2, 3, 4, 6], 1));

    for operation in [PolicyOperation::Choose(5), PolicyOperation::Remove(5)] {
        let (_, reason) = fault(world.decide(&revise(operation)));
        assert_eq!(reason, "the policy has no version 5");
    }
}

#[test]
fn a_resource_update_replaces_the_default_version() {
    let mut world = Fixture::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    world.decide(&add("2", false)).unwrap();
    world.decide(&revise(PolicyOperation::Attach)).unwrap();
    let again = world.put(Kind::Policy, "lamps", &allowing("1"));
    assert!(
        matches!(again, Ok(Decision::Keep(_))),
        "the document is unchanged"
    );
    world.put(Kind::Policy, "lamps", &allowing("3")).unwrap();
    assert_eq!(world.numbers(), (vec![2, 3], 3));
    assert_eq!(world.default_document(), allowing("3"));
    let patch = Verb::Merge(r#"{"Id":"mine"}"#.to_owned());
    world.decide(&change(Kind::Policy, "lamps", patch)).unwrap();
    assert_eq!(world.numbers(), (vec![2, 4], 4));
    assert!(
        world.versions().is_attached,
        "certificates may still have it"
    );
    let own = r#"{"Version":"2012-10-17","Statement":[],"versions":{}}"#;
    let (place, _) = fault(world.put(Kind::Policy, "lamps", own));
    assert_eq!(place, "/spec/versions", "users cannot set this field");
}

#[test]
fn a_concurrent_attachment_fails_the_deletion() {
    let mut world = Fixture::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    let revision = |decision| match decision {
        Ok(Decision::Put(made)) => made.revision,
        other => panic!("{other:?}"),
    };
    revision(world.decide(&revise(PolicyOperation::Attach)));
    let again = world.decide(&revise(PolicyOperation::Attach));
    assert!(matches!(again, Ok(Decision::Keep(_))));
    let closed = revision(world.decide(&revise(PolicyOperation::Close)));
    assert!(
        world.versions().is_attached,
        "the flag stays set until deletion"
    );
    revision(world.decide(&revise(PolicyOperation::Attach)));
    let delete = Change {
        conditions: Conditions {
            if_match: Some(RevisionMatch::OneOf(vec![closed])),
            if_none_match: None,
        },
        ..change(Kind::Policy, "lamps", Verb::Delete)
    };
    let refused = world.decide(&delete);
    assert!(matches!(refused, Err(ChangeError::Condition { .. })));
}

#[test]
fn a_device_policy_is_valid_for_templates_but_not_roles() {
    let mut world = Fixture::default();
    let own = allowing("${iot:Connection.Thing.ThingName}");
    world.put(Kind::Policy, "lamps", &own).unwrap();
    let template = r#"{"policies":["lamps"],"document":{"Parameters":{"S":{"Type":"String"}},"Resources":{
        "t":{"Type":"AWS::IoT::Thing","Properties":{"ThingName":{"Ref":"S"}}},
        "c":{"Type":"AWS::IoT::Certificate","Properties":{"CertificateId":{"Ref":"AWS::IoT::Certificate::Id"}}}}}}"#;
    world.put(Kind::Template, "factory", template).unwrap();

    let wider = allowing("all/${iot:Connection.Thing.ThingName}");
    world.put(Kind::Policy, "lamps", &wider).unwrap();
    let (_, reason) = fault(world.put(Kind::Role, "lamps", r#"{"policy":"lamps"}"#));
    assert!(reason.contains("not valid for apps"), "{reason}");

    let site = change(Kind::Site, "hq", Verb::Create("{}".to_owned()));
    world.decide(&site).unwrap();
    let versions = change(Kind::Site, "hq", Verb::Revise(PolicyOperation::Attach));
    assert_eq!(fault(world.decide(&versions)).1, "a site has no versions");
    assert!(Policy::parse(&world.default_document()).is_ok());
}

#[test]
fn certificates_are_looked_up_only_if_they_may_have_policies() {
    let mut world = Fixture::default();
    for policy in ["device", "lamps"] {
        world
            .put(Kind::Policy, policy, &allowing("versions"))
            .unwrap();
    }
    let template = |policies: &str| {
        format!(
            r#"{{"document":{{"Parameters":{{"S":{{"Type":"String"}}}},"Resources":{{{policies}
            "t":{{"Type":"AWS::IoT::Thing","Properties":{{"ThingName":{{"Ref":"S"}}}}}},
            "c":{{"Type":"AWS::IoT::Certificate","Properties":{{"CertificateId":{{"Ref":"AWS::IoT::Certificate::Id"}}}}}}}}}}}}"#
        )
    };
    let named = |name| {
        let policy = r#""p":{"Type":"AWS::IoT::Policy","Properties":{"PolicyName":"NAME"}},"#;
        template(&policy.replace("NAME", name))
    };
    for (spec, may) in [
        (template(""), false),
        (named("device"), false),
        (named("lamps"), true),
    ] {
        world.put(Kind::Template, "factory", &spec).unwrap();
        assert_eq!(may_attach_policies(&world.catalog), may, "{spec}");
    }
    world.put(Kind::Template, "factory", &template("")).unwrap();
    world.decide(&revise(PolicyOperation::Attach)).unwrap();
    assert!(may_attach_policies(&world.catalog));
    let delete = change(Kind::Policy, "lamps", Verb::Delete);
    world.decide(&delete).unwrap();
    assert!(!may_attach_policies(&world.catalog));
}
