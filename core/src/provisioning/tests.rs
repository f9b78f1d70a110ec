//! Tests with documents from the AWS guide and the AWS SDK tests.

use std::collections::BTreeMap;

use super::*;
use crate::{
    certificates::Status,
    device::{DeviceRecord, ENROLLMENT_ATTRIBUTE, Kind},
    ids::Name,
    time::Timestamp,
};

/// The example of AWS's guide for fleet provisioning.
const FLEET: &str = r#"{
  "Parameters": {"ThingName": {"Type": "String"}, "SerialNumber": {"Type": "String"}, "DeviceLocation": {"Type": "String"}},
  "Mappings": {"LocationTable": {"Seattle": {"LocationUrl": "https://example.aws"}}},
  "Resources": {
    "thing": {
      "Type": "AWS::IoT::Thing",
      "Properties": {
        "AttributePayload": {"version": "v1", "serialNumber": "serialNumber"},
        "ThingName": {"Ref": "ThingName"},
        "ThingTypeName": {"Fn::Join": ["", ["ThingPrefix_", {"Ref": "SerialNumber"}]]},
        "ThingGroups": ["v1-lightbulbs", "WA"],
        "BillingGroup": "LightBulbBillingGroup"
      },
      "OverrideSettings": {"AttributePayload": "MERGE", "ThingTypeName": "REPLACE", "ThingGroups": "DO_NOTHING"}
    },
    "certificate": {
      "Type": "AWS::IoT::Certificate",
      "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "Active"}
    },
    "policy": {
      "Type": "AWS::IoT::Policy",
      "Properties": {"PolicyDocument": {"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Action": ["iot:Publish"], "Resource": ["arn:aws:iot:us-east-1:504350838278:topic/foo/bar"]}]}}
    }
  },
  "DeviceConfiguration": {
    "FallbackUrl": "https://www.example.com/test-site",
    "LocationUrl": {"Fn::FindInMap": ["LocationTable", {"Ref": "DeviceLocation"}, "LocationUrl"]}
  }
}"#;

/// The example for devices that come with a certificate of their own.
const FIRST_CONNECT: &str = r#"{
  "Parameters": {
    "AWS::IoT::Certificate::Country": {"Type": "String"},
    "AWS::IoT::Certificate::Id": {"Type": "String"}
  },
  "Resources": {
    "thing": {
      "Type": "AWS::IoT::Thing",
      "Properties": {
        "ThingName": {"Ref": "AWS::IoT::Certificate::Id"},
        "AttributePayload": {"version": "v1", "country": {"Ref": "AWS::IoT::Certificate::Country"}}
      }
    },
    "certificate": {
      "Type": "AWS::IoT::Certificate",
      "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "ACTIVE"}
    },
    "policy": {
      "Type": "AWS::IoT::Policy",
      "Properties": {"PolicyDocument": "{ \"Version\": \"2012-10-17\", \"Statement\": [{ \"Effect\": \"Allow\", \"Action\":[\"iot:Publish\"], \"Resource\": [\"arn:aws:iot:us-east-1:123456789012:topic/foo/bar\"] }] }"}
    }
  }
}"#;

/// The template that the AWS SDK tests use.
const SDK_TEST: &str = r#"{"Parameters":{"SerialNumber":{"Type":"String"},"AWS::IoT::Certificate::Id":{"Type":"String"}},"Resources":{"device":{"Type":"AWS::IoT::Thing","Properties":{"ThingName":{"Fn::Join":["",["dev-",{"Ref":"SerialNumber"}]]},"AttributePayload":{}},"OverrideSettings":{"AttributePayload":"MERGE"}},"cert":{"Type":"AWS::IoT::Certificate","Properties":{"CertificateId":{"Ref":"AWS::IoT::Certificate::Id"},"Status":"Active"}},"rights":{"Type":"AWS::IoT::Policy","Properties":{"PolicyName":"device"}}}}"#;

fn values(values: &[(&str, &str)]) -> BTreeMap<String, String> {
    let values = values.iter();
    values
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn evaluated(document: &str, parameters: &[(&str, &str)]) -> ResolvedTemplate {
    let template = Template::parse(document).expect(document);
    template.evaluate(&values(parameters)).expect(document)
}

#[test]
fn a_template_may_name_the_principal_type_of_its_certificate() {
    for (kind, is_valid) in [("EXCLUSIVE_THING", true), ("SHARED", false)] {
        let field = format!(r#""ThingPrincipalType":"{kind}","Status""#);
        let document = SDK_TEST.replace(r#""Status""#, &field);
        assert_eq!(Template::parse(&document).is_ok(), is_valid, "{kind}");
    }
}

#[test]
fn the_aws_fleet_provisioning_example_evaluates() {
    let parameters = [
        ("ThingName", "lamp-1"),
        ("SerialNumber", "7"),
        ("DeviceLocation", "Seattle"),
        ("AWS::IoT::Certificate::Id", "abc"),
        ("Unheard", "of"),
    ];
    let lamp = evaluated(FLEET, &parameters);
    assert_eq!(lamp.thing.name.as_str(), "lamp-1");
    assert_eq!(lamp.thing.r#type.as_deref(), Some("ThingPrefix_7"));
    assert_eq!(lamp.thing.groups, ["v1-lightbulbs", "WA"]);
    assert_eq!(lamp.thing.attributes.get("version").unwrap(), "v1");
    assert_eq!(lamp.thing.overrides.attributes, Override::Merge);
    assert_eq!(
        (lamp.status, lamp.source),
        (Status::Active, Source::Id("abc".to_owned()))
    );
    assert!(
        matches!(&lamp.policies[..], [TemplatePolicy::Document(text)] if text.contains("topic/foo/bar"))
    );
    let location = lamp.configuration.get("LocationUrl");
    assert_eq!(location.unwrap(), "https://example.aws");
}

#[test]
fn the_aws_jit_example_uses_certificate_fields() {
    let parameters = [
        ("AWS::IoT::Certificate::Country", "US"),
        ("AWS::IoT::Certificate::Id", "abc"),
    ];
    let device = evaluated(FIRST_CONNECT, &parameters);
    assert_eq!(device.thing.name.as_str(), "abc");
    assert_eq!(device.thing.attributes.get("country").unwrap(), "US");
}

#[test]
fn the_template_of_the_sdks_test_names_a_policy() {
    let parameters = [("SerialNumber", "1"), ("AWS::IoT::Certificate::Id", "abc")];
    let device = evaluated(SDK_TEST, &parameters);
    assert_eq!(device.thing.name.as_str(), "dev-1");
    assert!(
        matches!(&device.policies[..], [TemplatePolicy::Named(name)] if name.as_str() == "device")
    );
    let template = Template::parse(SDK_TEST).unwrap();
    assert_eq!(template.policies().count(), 1);
}

fn with_principal_type(kind: &str) -> String {
    let property = format!(r#""Status":"Active","ThingPrincipalType":{kind}"#);
    SDK_TEST.replace(r#""Status":"Active""#, &property)
}

#[test]
fn both_principal_types_are_accepted() {
    let parameters = [("SerialNumber", "1"), ("AWS::IoT::Certificate::Id", "abc")];
    for kind in [r#""EXCLUSIVE_THING""#, r#""NON_EXCLUSIVE_THING""#] {
        let document = with_principal_type(kind);
        let device = evaluated(&document, &parameters);
        assert_eq!(device.thing.name.as_str(), "dev-1");
        assert_eq!(device.source, Source::Id("abc".to_owned()));
    }
}

#[test]
fn an_unknown_principal_type_is_rejected_with_its_place() {
    for kind in [r#""SHARED""#, r#""exclusive_thing""#, "1"] {
        let error = Template::parse(&with_principal_type(kind)).unwrap_err();
        let pointer = "/Resources/cert/Properties/ThingPrincipalType";
        assert_eq!(error.pointer, pointer, "{kind}");
        assert!(error.detail.contains("NON_EXCLUSIVE_THING"), "{error}");
    }
}

/// Builds a document with the given `ThingName` expression.
fn with_thing_name(name: &str) -> String {
    format!(
        r#"{{"Parameters": {{"A": {{"Type": "String"}}, "B": {{"Type": "String", "Default": "b"}}}},
            "Mappings": {{"M": {{"x": {{"y": "found", "list": ["p", "q"]}}}}}},
            "Resources": {{
              "t": {{"Type": "AWS::IoT::Thing", "Properties": {{"ThingName": {name}}}}},
              "c": {{"Type": "AWS::IoT::Certificate", "Properties": {{"CertificateId": "i"}}}}}}}}"#
    )
}

#[test]
fn intrinsic_functions_match_aws() {
    for (name, comes_to) in [
        (r#"{"Ref": "A"}"#, "one-two"),
        (r#"{"Ref": "B"}"#, "b"),
        (
            r#"{"Fn::Join": ["-", ["x", {"Ref": "A"}, 3]]}"#,
            "x-one-two-3",
        ),
        (
            r#"{"Fn::Select": ["1", {"Fn::Split": ["-", {"Ref": "A"}]}]}"#,
            "two",
        ),
        (r#"{"Fn::Select": [0, ["p", "q"]]}"#, "p"),
        (r#"{"Fn::Sub": "d_${A}_${B}"}"#, "d_one-two_b"),
        (
            r#"{"Fn::Sub": ["${own}:${A}", {"own": {"Ref": "B"}}]}"#,
            "b:one-two",
        ),
        (r#"{"Fn::FindInMap": ["M", "x", "y"]}"#, "found"),
        (
            r#"{"Fn::Select": [1, {"Fn::FindInMap": ["M", "x", "list"]}]}"#,
            "q",
        ),
        (
            r#"{"Fn::Join": ["", {"Fn::Split": ["-", {"Ref": "A"}]}]}"#,
            "onetwo",
        ),
    ] {
        let device = evaluated(&with_thing_name(name), &[("A", "one-two")]);
        assert_eq!(device.thing.name.as_str(), comes_to, "{name}");
    }
}

#[test]
fn evaluation_errors_name_their_cause() {
    let error_text = |name: &str, parameters: &[(&str, &str)]| {
        let template = Template::parse(&with_thing_name(name)).unwrap();
        template
            .evaluate(&values(parameters))
            .unwrap_err()
            .to_string()
    };
    let missing = error_text(r#"{"Ref": "A"}"#, &[]);
    assert!(
        missing.contains("the parameter `A` is missing"),
        "{missing}"
    );
    let map_error = error_text(
        r#"{"Fn::FindInMap": ["M", {"Ref": "A"}, "y"]}"#,
        &[("A", "z")],
    );
    assert!(
        map_error.contains(r#"`M` has no entry "z", "y""#),
        "{map_error}"
    );
    let select_error = error_text(
        r#"{"Fn::Select": [2, {"Fn::Split": ["-", {"Ref": "A"}]}]}"#,
        &[("A", "a")],
    );
    assert!(
        select_error.contains("item 2 of a list that has only 1"),
        "{select_error}"
    );
    let name = error_text(r#"{"Ref": "A"}"#, &[("A", "two words")]);
    assert!(
        name.contains("`ThingName` evaluated to \"two words\""),
        "{name}"
    );
    let long = "x".repeat(4000);
    let length_error = error_text(r#"{"Fn::Sub": "${A}${A}${A}"}"#, &[("A", &long)]);
    assert!(length_error.contains("longer than"), "{length_error}");
}

/// Edits to the guide's example: old text, new text, error pointer and error substring.
const INVALID_EDITS: [[&str; 4]; 10] = [
    [
        "Fn::Join",
        "Fn::Joined",
        "/Resources/thing/Properties/ThingTypeName/Fn::Joined",
        "unknown function",
    ],
    [
        r#"{"Ref": "ThingName"}"#,
        r#"{"Ref": "Thing"}"#,
        "/Resources/thing/Properties/ThingName/Ref",
        "no parameter `Thing`",
    ],
    [
        r#"{"Ref": "ThingName"}"#,
        r#"{"Ref": "AWS::Region"}"#,
        "/Resources/thing/Properties/ThingName/Ref",
        "no parameter",
    ],
    [
        "AWS::IoT::Policy",
        "AWS::IoT::Certificate",
        "/Resources/policy/Properties/PolicyDocument",
        "unknown field `PolicyDocument`",
    ],
    [
        "ThingTypeName\": {",
        "ThingTypName\": {",
        "/Resources/thing/Properties/ThingTypName",
        "did you mean `ThingTypeName`?",
    ],
    [
        "\"MERGE\"",
        "\"MERGED\"",
        "/Resources/thing/OverrideSettings/AttributePayload",
        "DO_NOTHING",
    ],
    [
        "\"Active\"",
        "\"Activ\"",
        "/Resources/certificate/Properties/Status",
        "`active`",
    ],
    [
        "[\"LocationTable\"",
        "[\"Table\"",
        "/DeviceConfiguration/LocationUrl/Fn::FindInMap/0",
        "no mapping `Table`",
    ],
    [
        "iot:Publish",
        "iot:Publsh",
        "/Resources/policy/Properties/PolicyDocument",
        "iot:Publsh",
    ],
    [
        r#""Type": "String"}, "SerialNumber""#,
        r#""Type": "Number"}, "SerialNumber""#,
        "/Parameters/ThingName/Type",
        "`String`",
    ],
];

#[test]
fn parse_errors_have_a_pointer() {
    for [original, replacement, pointer, expected] in INVALID_EDITS {
        assert!(FLEET.contains(original), "{original}");
        let error = Template::parse(&FLEET.replace(original, replacement)).expect_err(replacement);
        assert_eq!(error.pointer, pointer, "{error}");
        assert!(error.detail.contains(expected), "{error}");
    }

    for (document, expected) in [
        ("{", "not valid JSON"),
        ("[]", "must be an object"),
        ("{}", "`Resources` is missing"),
        (r#"{"Resources": {}}"#, "of type AWS::IoT::Certificate"),
    ] {
        let error = Template::parse(document).expect_err(document);
        assert!(error.to_string().contains(expected), "{error}");
    }

    let long = format!("{FLEET}{}", " ".repeat(DOCUMENT_BYTES_MAX));
    assert!(Template::parse(&long).is_err());
}

#[test]
fn policy_variables_must_be_escaped() {
    let escaped = with_thing_name(r#"{"Fn::Select": ["0", ["a"]]}"#).replace(
        r#""c": "#,
        r#""p": {"Type": "AWS::IoT::Policy", "Properties": {"PolicyDocument": {"Version": "2012-10-17", "Statement":
            {"Effect": "Allow", "Action": "iot:Publish", "Resource": {"Fn::Sub": "topic/${A}/${!iot:ClientId}"}}}}}, "c": "#,
    );
    let device = evaluated(&escaped, &[("A", "hq")]);
    assert!(
        matches!(&device.policies[..], [TemplatePolicy::Document(text)] if text.contains("topic/hq/${iot:ClientId}"))
    );
    let error = Template::parse(&escaped.replace("${!", "${")).unwrap_err();
    assert!(error.detail.contains("`${!iot:ClientId}`"), "{error}");
}

fn lamp_attributes(attributes: &[(&str, &str)], mode: Override) -> EnrollmentAttributes {
    EnrollmentAttributes {
        r#type: Some("lamp".to_owned()),
        attributes: values(attributes),
        overrides: Overrides {
            attributes: mode,
            r#type: mode,
            groups: mode,
        },
        ..EnrollmentAttributes::default()
    }
}

#[test]
fn a_new_device_gets_all_attributes_of_its_template() {
    let attributes = lamp_attributes(&[("a", "1")], Override::Fill);
    let patch = enrollment_patch(None, &attributes).unwrap();
    assert_eq!(patch, r#"{"attributes":{"a":"1"},"type":"lamp"}"#);
}

#[test]
fn an_existing_device_follows_the_override_settings() {
    let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
    record.attributes.free_form = values(&[
        ("a", "old"),
        ("b", "old"),
        (ENROLLMENT_ATTRIBUTE, "allowed"),
    ]);
    record.attributes.device_type = Some("bulb".to_owned());

    let patch = |mode| {
        let attributes = lamp_attributes(
            &[("a", "new"), ("c", "new"), (ENROLLMENT_ATTRIBUTE, "never")],
            mode,
        );
        enrollment_patch(Some(&record), &attributes)
    };

    assert_eq!(
        patch(Override::Fill).unwrap(),
        r#"{"attributes":{"c":"new"}}"#
    );
    assert_eq!(patch(Override::Keep).unwrap(), "{}");
    assert_eq!(
        patch(Override::Merge).unwrap(),
        r#"{"attributes":{"a":"new","c":"new"},"type":"lamp"}"#
    );
    assert_eq!(
        patch(Override::Replace).unwrap(),
        r#"{"attributes":{"a":"new","b":null,"c":"new"},"type":"lamp"}"#
    );
    assert_eq!(patch(Override::Fail), Err(OverrideError("type")));
}

#[test]
fn a_device_joins_the_groups_of_its_template() {
    let patch = |current: &[&str], mode| {
        let attributes = EnrollmentAttributes {
            groups: vec!["new".to_owned(), "hall".to_owned()],
            overrides: Overrides {
                groups: mode,
                ..Overrides::default()
            },
            ..EnrollmentAttributes::default()
        };
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        let current = current.iter().map(|name| Name::parse(name).unwrap());
        record.attributes.groups = current.collect();
        enrollment_patch(Some(&record), &attributes)
    };

    let both = r#"{"groups":["hall","new"]}"#;
    let cases: [(&[&str], _, _); 6] = [
        (&[], Override::Fill, both),
        (&["old"], Override::Fill, "{}"),
        (&[], Override::Keep, "{}"),
        (&["old"], Override::Replace, both),
        (
            &["old"],
            Override::Merge,
            r#"{"groups":["hall","new","old"]}"#,
        ),
        (&["hall", "new", "old"], Override::Fail, "{}"),
    ];
    for (current, mode, expected) in cases {
        assert_eq!(
            patch(current, mode).unwrap(),
            expected,
            "{current:?} {mode:?}"
        );
    }

    let refused = patch(&["hall"], Override::Fail);
    assert_eq!(refused, Err(OverrideError("group")));
}
