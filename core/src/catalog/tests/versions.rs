//! Versions of policies, and what people change beside them.

use super::*;
use crate::policy::{Policy, Revise, Versions};

fn allowing(topic: &str) -> String {
    format!(
        r#"{{"Statement":[{{"Action":"iot:Publish","Effect":"Allow","Resource":"topic/{topic}"}}],"Version":"2012-10-17"}}"#
    )
}

fn revise(how: Revise) -> Change {
    change(Kind::Policy, "lamps", Verb::Revise(how))
}

fn add(topic: &str, is_default: bool) -> Change {
    let document = allowing(topic);
    revise(Revise::Add {
        document,
        is_default,
    })
}

impl World {
    fn versions(&self) -> Versions {
        let policy = self.catalog.get(Kind::Policy, &name("lamps"));
        Versions::of(policy.expect("lamps"))
    }

    /// The numbers of all versions, and the one that holds.
    fn numbers(&self) -> (Vec<u64>, u64) {
        let versions = self.versions();
        (versions.all.into_keys().collect(), versions.default)
    }

    /// What everybody is shown.
    fn holds(&self) -> String {
        let stored = self.spec(Kind::Policy, "lamps");
        Kind::Policy.shown(stored).into_owned()
    }
}

#[test]
fn a_policy_has_five_versions_and_no_number_twice() {
    let mut world = World::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    assert_eq!(world.numbers(), (vec![1], 1));
    for topic in ["2", "3", "4", "5"] {
        world.decide(&add(topic, topic == "3")).unwrap();
    }
    assert_eq!(world.numbers(), (vec![1, 2, 3, 4, 5], 3));
    assert_eq!(world.holds(), allowing("3"));
    let sixth = world.decide(&add("6", false));
    assert!(matches!(sixth, Err(Rejected::Full { max: 5, .. })));
    let held = world.decide(&revise(Revise::Remove(3)));
    assert!(matches!(held, Err(Rejected::InUse { .. })), "it holds");
    world.decide(&revise(Revise::Choose(1))).unwrap();
    assert_eq!(world.holds(), allowing("1"));
    world.decide(&revise(Revise::Remove(5))).unwrap();
    world.decide(&add("6", false)).unwrap();
    assert_eq!(world.numbers(), (vec![1, 2, 3, 4, 6], 1));
    for gone in [Revise::Choose(5), Revise::Remove(5)] {
        let (_, why) = fault(world.decide(&revise(gone)));
        assert_eq!(why, "the policy has no version 5");
    }
}

#[test]
fn what_is_changed_as_a_resource_takes_the_place_of_the_version_that_held() {
    let mut world = World::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    world.decide(&add("2", false)).unwrap();
    world.decide(&revise(Revise::Attach)).unwrap();
    let again = world.put(Kind::Policy, "lamps", &allowing("1"));
    assert!(matches!(again, Ok(Decision::Keep(_))), "it says the same");
    world.put(Kind::Policy, "lamps", &allowing("3")).unwrap();
    assert_eq!(world.numbers(), (vec![2, 3], 3));
    assert_eq!(world.holds(), allowing("3"));
    let patch = Verb::Merge(r#"{"Id":"mine"}"#.to_owned());
    world.decide(&change(Kind::Policy, "lamps", patch)).unwrap();
    assert_eq!(world.numbers(), (vec![2, 4], 4));
    assert!(
        world.versions().is_attached,
        "certificates may still have it"
    );
    let own = r#"{"Version":"2012-10-17","Statement":[],"versions":{}}"#;
    let (place, _) = fault(world.put(Kind::Policy, "lamps", own));
    assert_eq!(place, "/spec/versions", "nobody writes it");
}

#[test]
fn a_policy_that_was_attached_while_somebody_looked_is_another_resource() {
    let mut world = World::default();
    world.put(Kind::Policy, "lamps", &allowing("1")).unwrap();
    let revision = |decision| match decision {
        Ok(Decision::Put(made)) => made.revision,
        other => panic!("{other:?}"),
    };
    revision(world.decide(&revise(Revise::Attach)));
    let again = world.decide(&revise(Revise::Attach));
    assert!(matches!(again, Ok(Decision::Keep(_))));
    let closed = revision(world.decide(&revise(Revise::Close)));
    assert!(world.versions().is_attached, "until it is gone");
    revision(world.decide(&revise(Revise::Attach)));
    let delete = Change {
        conditions: Conditions {
            matches: Some(Tags::OneOf(vec![closed])),
            differs: None,
        },
        ..change(Kind::Policy, "lamps", Verb::Delete)
    };
    let refused = world.decide(&delete);
    assert!(matches!(refused, Err(Rejected::Condition { .. })));
}

#[test]
fn a_policy_for_devices_can_be_that_of_a_template_and_not_of_a_role() {
    let mut world = World::default();
    let own = allowing("${iot:Connection.Thing.ThingName}");
    world.put(Kind::Policy, "lamps", &own).unwrap();
    let template = r#"{"policies":["lamps"],"document":{"Parameters":{"S":{"Type":"String"}},"Resources":{
        "t":{"Type":"AWS::IoT::Thing","Properties":{"ThingName":{"Ref":"S"}}},
        "c":{"Type":"AWS::IoT::Certificate","Properties":{"CertificateId":{"Ref":"AWS::IoT::Certificate::Id"}}}}}}"#;
    world.put(Kind::Template, "factory", template).unwrap();
    let wider = allowing("all/${iot:Connection.Thing.ThingName}");
    world.put(Kind::Policy, "lamps", &wider).unwrap();
    let (_, why) = fault(world.put(Kind::Role, "lamps", r#"{"policy":"lamps"}"#));
    assert!(why.contains("not valid for apps"), "{why}");
    let site = change(Kind::Site, "hq", Verb::Create("{}".to_owned()));
    world.decide(&site).unwrap();
    let versions = change(Kind::Site, "hq", Verb::Revise(Revise::Attach));
    assert_eq!(fault(world.decide(&versions)).1, "a site has no versions");
    assert!(Policy::parse(&world.holds()).is_ok());
}

#[test]
fn certificates_are_asked_for_only_while_they_may_have_policies() {
    let mut world = World::default();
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
        assert_eq!(may_attach(&world.catalog), may, "{spec}");
    }
    world.put(Kind::Template, "factory", &template("")).unwrap();
    world.decide(&revise(Revise::Attach)).unwrap();
    assert!(may_attach(&world.catalog));
    let delete = change(Kind::Policy, "lamps", Verb::Delete);
    world.decide(&delete).unwrap();
    assert!(!may_attach(&world.catalog));
}
