use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::{
    catalog::{Change, Conditions, Verb as ChangeVerb},
    device::{self, DeviceRecord},
    escalation::{GroupChange, GroupMember, SharedCertificates},
    ids::Name,
    policy::Policy,
    query::{Field, FieldValues, QueryableDevice, Value},
    resource::{Catalog, Kind, Resource},
    time::Timestamp,
};

/// A test device: site and type.
struct Device(&'static str, &'static str);

impl FieldValues for Device {
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let known_fields = [(Field::Site, self.0), (Field::Type, self.1)];
        let value = known_fields
            .into_iter()
            .find(|(known_fields, _)| known_fields == field);
        value.map(|(_, value)| predicate(Value::Text(value)))
    }
}

const DEVICES: [Device; 4] = [
    Device("hq", "camera"),
    Device("hq", "door"),
    Device("plant", "camera"),
    Device("plant", "door"),
];

fn names(names: &[&str]) -> Vec<Name> {
    let names = names.iter();
    names.map(|name| Name::parse(name).expect(name)).collect()
}

fn catalog(roles: &[(&str, &str)]) -> Catalog {
    let mut catalog = Catalog::default();
    for (name, spec) in roles {
        let role = Resource {
            spec: (*spec).to_owned(),
            revision: 1,
            changed_at: Timestamp::from_millis(1),
            changed_by: "test".to_owned(),
        };
        catalog.put(Kind::Role, &Name::parse(name).expect(name), Some(role));
    }
    catalog
}

/// Returns which of `DEVICES` a permission covers.
fn covered_devices(permissions: &Permissions, area: Area, verb: Verb) -> [bool; 4] {
    let scope = permissions.scope(area, verb);
    DEVICES.map(|device| match &scope {
        AccessScope::Nothing => false,
        AccessScope::Devices(devices) => devices.matches(&device),
        AccessScope::Everything => true,
    })
}

#[test]
fn built_in_roles_range_from_read_only_to_full_access() {
    let roles =
        ["viewer", "operator", "admin"].map(|name| Permissions::built_in(name).expect(name));
    let allows = |area, verb| {
        roles
            .each_ref()
            .map(|role| role.scope(area, verb) == AccessScope::Everything)
    };
    assert_eq!(allows(Area::Devices, Verb::Read), [true; 3]);
    assert_eq!(allows(Area::Shadows, Verb::Write), [false, true, true]);
    assert_eq!(
        allows(Area::Catalog(Kind::Site), Verb::Delete),
        [false, true, true]
    );
    assert_eq!(allows(Area::Catalog(Kind::Role), Verb::Read), [true; 3]);
    assert_eq!(
        allows(Area::Catalog(Kind::Role), Verb::Write),
        [false, false, true]
    );
    assert_eq!(allows(Area::Cluster, Verb::Write), [false, false, true]);
    assert_eq!(allows(Area::Audit, Verb::Read), [false, false, true]);
    assert_eq!(Permissions::built_in("root"), None);
    let anonymous = Permissions::local_anonymous();
    let denied =
        Area::all().filter(|area| anonymous.scope(*area, Verb::Read) == AccessScope::Nothing);
    let denied: Vec<_> = denied.map(Area::as_str).collect();
    assert_eq!(
        denied,
        [
            "audit",
            "roles",
            "users",
            "tokens",
            "sessions",
            "authorities",
            "templates",
            "settings",
            "authorizers"
        ]
    );
}

#[test]
fn a_scoped_role_covers_matching_devices_and_their_site() {
    let role = r#"{"devices":"site:hq","rights":[{"kinds":["devices","sites","cluster","audit"],"verbs":["*"]},
        {"kinds":["policies"],"verbs":["read","write"]}]}"#;
    let permissions = Permissions::from_roles(&catalog(&[("hq", role)]), &names(&["hq", "nobody"]));
    let at_hq = [true, true, false, false];
    assert_eq!(
        covered_devices(&permissions, Area::Devices, Verb::Delete),
        at_hq
    );
    assert_eq!(
        covered_devices(&permissions, Area::Shadows, Verb::Read),
        [false; 4]
    );
    for (area, verb, expected) in [
        (
            Area::Cluster,
            Verb::Read,
            permissions.scope(Area::Devices, Verb::Read),
        ),
        (Area::Cluster, Verb::Write, AccessScope::Nothing),
        (
            Area::Catalog(Kind::Policy),
            Verb::Read,
            AccessScope::Everything,
        ),
        (
            Area::Catalog(Kind::Policy),
            Verb::Write,
            AccessScope::Nothing,
        ),
        (Area::Audit, Verb::Read, AccessScope::Nothing),
    ] {
        assert_eq!(permissions.scope(area, verb), expected, "{area:?} {verb:?}");
    }
    let sites = permissions.scope(Area::Catalog(Kind::Site), Verb::Write);
    let covers = |verb| ["hq", "plant"].map(|site| sites.covers_site(verb, site));
    assert_eq!(
        [covers(Verb::Read), covers(Verb::Write)],
        [[true, false]; 2]
    );
}

#[test]
fn a_partial_site_scope_can_read_but_not_change_the_site() {
    let cameras = Selector::parse("type:camera site:(hq OR p*)").expect("a query");
    let permissions = Permissions::all().scoped_to(&cameras);
    let sites = permissions.scope(Area::Catalog(Kind::Site), Verb::Write);
    let covers = |verb| ["hq", "plant", "quay"].map(|site| sites.covers_site(verb, site));
    assert_eq!(covers(Verb::Read), [true, true, false]);
    assert_eq!(covers(Verb::Write), [false; 3]);
}

#[test]
fn an_invalid_scope_query_grants_nothing() {
    let covered_by = |query: &str| {
        let role = format!(r#"{{"devices":"{query}","rights":[{{"kinds":["*"],"verbs":["*"]}}]}}"#);
        let permissions = Permissions::from_roles(&catalog(&[("role", &role)]), &names(&["role"]));
        covered_devices(&permissions, Area::Devices, Verb::Read)
    };
    assert_eq!(covered_by("site:hq"), [true, true, false, false]);
    assert_eq!(covered_by("NOT thingId:secret"), [false; 4]);
    assert_eq!(covered_by("of another release:"), [false; 4]);
}

#[test]
fn a_permission_check_does_not_allocate() {
    let permissions = Permissions::built_in("operator").expect("a role");
    let selector =
        Selector::parse("site:hq AND type:cam* AND NOT region:(eu OR us)").expect("a query");
    let permissions = permissions.scoped_to(&selector);
    let mut record = DeviceRecord::new(device::Kind::Device, Timestamp::from_millis(1));
    record.attributes.device_type = Some("Camera".to_owned());
    record.attributes.site = Some("HQ".to_owned());
    let device = QueryableDevice {
        id: "cam-7",
        record: &record,
        flapping: false,
    };
    let mut is_in_scope = false;
    let allocations = allocation_counter::measure(|| {
        if let AccessScope::Devices(devices) = permissions.scope(Area::Devices, Verb::Write) {
            is_in_scope = devices.matches(&device);
        }
    });
    assert!(is_in_scope);
    assert_eq!(allocations.count_total, 0);
}

fn rights() -> impl Strategy<Value = Permissions> {
    let role = prop::sample::select(vec!["viewer", "operator", "admin"]);
    let devices =
        prop::sample::select(vec!["*", "site:hq", "NOT site:hq", "type:door", "groups:a"]);
    let role = (role, devices).prop_map(|(role, devices)| {
        let devices = Selector::parse(devices).expect(devices);
        Permissions::built_in(role).expect(role).scoped_to(&devices)
    });
    prop::collection::vec(role, 0..3).prop_map(|roles| {
        roles
            .into_iter()
            .fold(Permissions::none(), Permissions::union)
    })
}

proptest! {
    #[test]
    fn intersection_and_union_behave_like_set_operations(one in rights(), other in rights()) {
        let both = one.clone().intersection(other.clone());
        let either = one.clone().union(other.clone());
        for area in Area::all() {
            for verb in Verb::ALL {
                let of = |rights| covered_devices(rights, area, verb);
                let sides = of(&one).into_iter().zip(of(&other));
                let (all, any): (Vec<_>, Vec<_>) = sides.map(|(a, b)| (a && b, a || b)).unzip();
                prop_assert_eq!(of(&both).to_vec(), all, "{:?} {:?}", area, verb);
                prop_assert_eq!(of(&either).to_vec(), any, "{:?} {:?}", area, verb);
            }
        }
    }
}

fn replace_change(kind: Kind, name: &str, spec: &str) -> Change {
    Change {
        kind,
        name: Name::parse(name).expect(name),
        verb: ChangeVerb::Replace(spec.to_owned()),
        conditions: Conditions::default(),
        caller: "anna".to_owned(),
    }
}

#[test]
fn a_caller_cannot_grant_permissions_that_it_lacks() {
    let people = r#"{"rights": [{"kinds": ["users", "tokens"], "verbs": ["*"]}]}"#;
    let mut catalog = catalog(&[
        ("people", people),
        (
            "eyes",
            r#"{"rights": [{"kinds": "users", "verbs": "read"}]}"#,
        ),
    ]);
    let root = Resource {
        spec: r#"{"roles": ["admin"]}"#.to_owned(),
        revision: 1,
        changed_at: Timestamp::from_millis(1),
        changed_by: String::new(),
    };
    let name = Name::parse("root").expect("a name");
    catalog.put(Kind::User, &name, Some(root));
    let permissions = Permissions::from_roles(&catalog, &names(&["people"]));
    let may_apply =
        |change: &Change| permissions.covers(&Permissions::granted_by(&catalog, change));
    let may_put = |kind, name, spec| may_apply(&replace_change(kind, name, spec));
    let spec = r#"{"roles": ["people"], "password": "long enough"}"#;
    assert!(may_put(Kind::User, "ben", spec));
    assert!(may_put(Kind::User, "ben", r#"{"roles": "eyes"}"#));
    assert!(!may_put(Kind::User, "ben", r#"{"roles": ["admin"]}"#));
    let spec = r#"{"roles": [], "password": "mine from now on"}"#;
    assert!(!may_put(Kind::User, "root", spec));
    let deletion = |name: &str| Change {
        verb: crate::catalog::Verb::Delete,
        ..replace_change(Kind::User, name, "{}")
    };
    assert!(
        !may_apply(&deletion("root")),
        "the caller must not be able to delete an administrator"
    );
    assert!(may_apply(&deletion("ben")));
    assert!(!may_put(Kind::Token, "deploy", r#"{"user": "root"}"#));
    let spec = r#"{"user": "root", "roles": ["eyes"]}"#;
    assert!(may_put(Kind::Token, "deploy", spec));
    let spec = r#"{"rights": [{"kinds": "*", "verbs": "*"}]}"#;
    assert!(!may_put(Kind::Role, "people", spec));
}

#[test]
fn changing_a_signing_token_needs_the_permissions_of_its_mqtt_policy() {
    assert!(needs_permissions(&Change {
        verb: ChangeVerb::Merge(r#"{"secret":null}"#.to_owned()),
        ..replace_change(Kind::Token, "shop", "{}")
    }));
}

#[test]
fn a_field_that_is_not_stored_does_not_hide_what_a_change_grants() {
    let role = r#"{"rights":[{"kinds":["*"],"verbs":["*"]}]}"#;
    let token = r#"{"user":"shop","aws":true}"#;
    for (kind, spec, field) in [
        (Kind::Role, role, r#""devices":null"#),
        (Kind::Policy, ALLOW_ALL, r#""other":null"#),
        (Kind::Token, token, r#""other":null"#),
        (Kind::Token, token, r#""secret":null"#),
    ] {
        let spec = spec.replacen('{', &format!("{{{field},"), 1);
        assert!(
            needs_permissions(&replace_change(kind, "new", &spec)),
            "{spec}"
        );
    }
}

const ALLOW_ALL: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}"#;

fn needs_permissions(change: &Change) -> bool {
    let catalog = shop_catalog(&[
        (Kind::Policy, ALLOW_ALL),
        (Kind::Role, r#"{"policy":"shop"}"#),
        (Kind::User, r#"{"roles":["shop"]}"#),
        (Kind::Token, r#"{"user":"shop","aws":true,"$status":1}"#),
    ]);
    !Permissions::none().covers(&Permissions::granted_by(&catalog, change))
}

/// Names each resource `shop`.
fn shop_catalog(resources: &[(Kind, &str)]) -> Catalog {
    let mut catalog = Catalog::default();
    for &(kind, spec) in resources {
        let resource = Resource {
            spec: spec.to_owned(),
            revision: 1,
            changed_at: Timestamp::from_millis(1),
            changed_by: String::new(),
        };
        catalog.put(kind, &Name::parse("shop").expect("a name"), Some(resource));
    }
    catalog
}

#[test]
fn a_group_on_shadow_fields_does_not_disable_a_role_whose_pattern_matches_it() {
    let role = r#"{"devices":"group:sh*","rights":[{"kinds":["shadows"],"verbs":["*"]}]}"#;
    let group = r#"{"query":"shadow.reported.mode:eco"}"#;
    let permissions =
        |resources: &[_]| Permissions::from_roles(&shop_catalog(resources), &names(&["shop"]));

    let without_group = permissions(&[(Kind::Role, role)]);
    assert_ne!(without_group, Permissions::none());
    assert_eq!(
        permissions(&[(Kind::Group, group), (Kind::Role, role)]),
        without_group
    );

    for scope in ["group:shop", "NOT group:sh*"] {
        let role = role.replace("group:sh*", scope);
        let catalog = shop_catalog(&[(Kind::Group, group), (Kind::Role, &role)]);
        let permissions = Permissions::from_roles(&catalog, &names(&["shop"]));
        assert_eq!(permissions, Permissions::none(), "{scope}");
    }
}

#[test]
fn granting_a_role_with_an_unusable_scope_needs_its_permissions() {
    let role = r#"{"devices":"NOT group:shop","rights":[{"kinds":["shadows"],"verbs":["*"]}]}"#;
    let user = r#"{"roles":["shop"]}"#;
    let catalog = shop_catalog(&[
        (Kind::Group, r#"{"query":"shadow.reported.mode:eco"}"#),
        (Kind::Role, role),
        (Kind::User, user),
    ]);
    let effective = Permissions::from_roles(&catalog, &names(&["shop"]));
    assert_eq!(effective, Permissions::none());

    for (kind, spec) in [
        (Kind::Role, role),
        (Kind::User, user),
        (Kind::Token, r#"{"user":"shop"}"#),
        (Kind::Token, r#"{"user":"shop","roles":["shop"]}"#),
    ] {
        let required = Permissions::granted_by(&catalog, &replace_change(kind, "new", spec));
        assert!(!Permissions::none().covers(&required), "{spec}");
        assert!(Permissions::fleet_wide().covers(&required), "{spec}");
    }

    let own_token = Change {
        caller: "shop".to_owned(),
        ..replace_change(Kind::Token, "new", r#"{"user":"shop"}"#)
    };
    let deletion = Change {
        verb: ChangeVerb::Delete,
        ..replace_change(Kind::User, "shop", "{}")
    };
    let patch = |patch: &str| Change {
        verb: ChangeVerb::Merge(patch.to_owned()),
        ..deletion.clone()
    };
    for change in [
        own_token,
        patch(r#"{"disabled":true}"#),
        patch(r#"{"roles":[]}"#),
        deletion,
    ] {
        assert_eq!(Permissions::granted_by(&catalog, &change), effective);
    }
}

#[test]
fn the_client_id_does_not_limit_a_policy_that_apps_use() {
    let mut catalog = shop_catalog(&[
        (Kind::Policy, r#"{"Version":"2012-10-17","Statement":[]}"#),
        (Kind::Role, r#"{"policy":"shop"}"#),
    ]);
    let empty = catalog.get(Kind::Policy, &Name::parse("shop").expect("a name"));
    let empty = empty.map(|policy| Resource::clone(policy));
    catalog.put(Kind::Policy, &Name::parse("app").expect("a name"), empty);

    let spec = ALLOW_ALL.replace(r#""*""#, r#""topic/$aws/things/${iot:ClientId}/*""#);
    for (name, is_for_apps) in [("shop", true), ("app", true), ("lamps", false)] {
        let change = replace_change(Kind::Policy, name, &spec);
        let required = Permissions::granted_by(&catalog, &change);
        assert_eq!(required != Permissions::none(), is_for_apps, "{name}");
    }
}

#[test]
fn narrowing_a_policy_of_apps_needs_no_further_permission() {
    let policy = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"iot:Publish",
        "Resource":"topic/data/${iot:ClientId}/*","Condition":{"StringEquals":{"iot:ClientId":"till"}}}}"#;
    let catalog = shop_catalog(&[(Kind::Policy, policy), (Kind::Role, r#"{"policy":"shop"}"#)]);
    for (spec, is_wider) in [
        (policy.to_owned(), false),
        (policy.replace('*', "status"), false),
        (policy.replace('*', "*/status"), false),
        (policy.replace(r#""till""#, r#"["till"]"#), false),
        (
            policy.replace(
                r#""till"}"#,
                r#""till"},"StringLike":{"iot:ClientId":"t*"}"#,
            ),
            false,
        ),
        (policy.replace("StringEquals", "StringNotEquals"), true),
        (policy.replace("data", "other"), true),
        (policy.replace("till", "door"), true),
    ] {
        let required =
            Permissions::granted_by(&catalog, &replace_change(Kind::Policy, "shop", &spec));
        assert_eq!(required != Permissions::none(), is_wider, "{spec}");
    }
}

#[test]
fn a_configured_app_gains_all_of_the_first_policy_with_a_default_name() {
    use crate::escalation::{Grant, PolicyEdit};

    let catalog = Catalog::default();
    let spec = ALLOW_ALL
        .replace("iot:*", "iot:Receive")
        .replace(r#""*""#, r#""topic/a/${iot:ClientId}""#);
    let change = replace_change(Kind::Policy, "app", &spec);
    let check = |edit| Permissions::none().check(&catalog, Grant::SharedPolicy(&edit));
    assert_eq!(check(PolicyEdit::of_change(&catalog, &change)), Ok(()));
    check(PolicyEdit::of_change_without_default(&catalog, &change)).unwrap_err();
}

#[test]
fn only_a_patch_of_a_field_in_the_scope_concerns_the_user_of_a_token() {
    let scope = crate::query::Query::parse("site:hq id:a* tags.tenant:acme floor:2 state:online")
        .expect("a query");
    let token = Permissions::fleet_wide().owned_by(&Permissions::all().scoped_to(&scope).into());
    for (patch, expected) in [
        (r#"{"site":null}"#, true),
        (r#"{"tags":null}"#, true),
        (r#"{"location":{"floor":"2"}}"#, true),
        (r#"{"tags":{"tenant":"acme"}}"#, true),
        (r#"{"tags":{"ring":"beta"}}"#, false),
    ] {
        let patch = crate::json::members(patch).expect("an object");
        assert_eq!(token.owner_scope_depends_on(&patch), expected);
    }
}

#[test]
fn a_scoped_caller_does_not_assign_device_writes_whose_scope_is_unusable_now() {
    let role = r#"{"devices":"group:shop","rights":[{"kinds":["devices"],"verbs":["write"]}]}"#;
    let catalog = shop_catalog(&[
        (Kind::Group, r#"{"query":"shadow.reported.mode:eco"}"#),
        (Kind::Role, role),
    ]);
    let shadows = Permissions::from_predicate(|area, _| area == Area::Shadows)
        .scoped_to(&Selector::parse("site:hq").expect("a query"));
    let lead = Permissions::from_predicate(|area, _| area != Area::Shadows).union(shadows);

    let change = replace_change(Kind::User, "mover", r#"{"roles":["shop"]}"#);
    let result = lead.check(&catalog, crate::escalation::Grant::Change(&change));
    assert!(result.is_err_and(|error| error.to_string().contains("move devices")));
}

#[test]
fn a_union_of_scopes_covers_each_of_them() {
    let scoped =
        |query: &str| Permissions::fleet_wide().scoped_to(&Selector::parse(query).expect(query));
    let own = scoped("site:hq").union(scoped("site:far type:door"));
    for query in [
        "site:hq",
        "site:hq type:lamp",
        "site:far type:door OR site:hq",
    ] {
        assert!(own.covers(&scoped(query)), "{query}");
        let token = own.clone().intersection(scoped(query));
        assert!(own.covers(&token), "{query}");
    }
    for query in ["site:far", "site:hq OR site:plant", "NOT site:hq", "*"] {
        assert!(!own.covers(&scoped(query)), "{query}");
    }
}

#[test]
fn a_rollout_extends_a_profiles_certificate_only_through_a_group_with_shadow_access() {
    let shared = SharedCertificates::new(Policy::device_default(), false, true).expect("a profile");
    let telemetry = ALLOW_ALL.replace(r#""*""#, r#"["client/*","topic/data/${iot:ClientId}"]"#);
    for (policy, edit, expected) in [
        (ALLOW_ALL, r#"{"type":"camera"}"#, true),
        (ALLOW_ALL, r#"{"attributes":{"profile":"camera"}}"#, true),
        (ALLOW_ALL, r#"{"attributes":{"floor":"2"}}"#, false),
        (ALLOW_ALL, r#"{"groups":["shop"]}"#, true),
        (ALLOW_ALL, r#"{"groups":["other"]}"#, false),
        (&telemetry, r#"{"groups":["shop"]}"#, false),
    ] {
        let catalog = shop_catalog(&[
            (Kind::Policy, policy),
            (Kind::Group, r#"{"policies":["shop"]}"#),
        ]);
        let change = replace_change(
            Kind::Rollout,
            "new",
            &format!(r#"{{"action":{{"edit":{edit}}}}}"#),
        );
        let change = GroupChange::new(&catalog, &change);
        let has_gain = shared.gain_from_rollouts(&change, &BTreeSet::new());
        assert_eq!(has_gain, expected, "{edit}");
    }
}

#[test]
fn a_group_extends_a_listeners_certificate_only_beyond_the_default_policy() {
    let statement = |effect: &str, resource: &str| {
        format!(r#"{{"Effect":"{effect}","Action":"iot:Publish","Resource":"topic/{resource}"}}"#)
    };
    let document = |statements: &[&String]| {
        let statements: Vec<_> = statements.iter().map(|text| text.as_str()).collect();
        let statements = statements.join(",");
        format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#)
    };
    let shadows = statement("Allow", "$aws/things/${iot:ClientId}/shadow/*");
    let update = statement(
        "Allow",
        "$aws/things/${iot:Connection.Thing.ThingName}/shadow/update",
    );
    let telemetry = statement("Allow", "${iot:ClientId}/data");
    let no_deletion = statement("Deny", "$aws/things/*/shadow/delete");
    let no_debug = statement("Deny", "debug/*");
    let connect = r#"{"Effect":"Allow","Action":"iot:Connect","Resource":"*"}"#.to_owned();

    let cases: [(&[&String], &[&String], bool); 8] = [
        (&[], &[&shadows], false),
        (&[&shadows], &[&update], false),
        (&[&update], &[&shadows], true),
        (&[&telemetry], &[&update], true),
        (&[&shadows, &no_debug], &[&shadows], false),
        (&[&shadows, &no_deletion], &[&shadows], true),
        (
            &[&connect, &shadows, &no_deletion],
            &[&connect, &telemetry],
            false,
        ),
        (&[&shadows, &no_deletion], &[&shadows, &no_deletion], false),
    ];
    for (default, of_group, expected) in cases {
        let default_policy = if default.is_empty() {
            Policy::device_default()
        } else {
            Policy::parse(&document(default)).expect("a policy")
        };
        let catalog = shop_catalog(&[
            (Kind::Policy, &document(of_group)),
            (Kind::Group, r#"{"policies":["shop"]}"#),
        ]);
        let mut shared = SharedCertificates::new(default_policy, true, false).expect("a listener");
        shared.set_records(&catalog, &[]);

        let member = GroupMember {
            groups: [Name::parse("shop").expect("a name")].into(),
            has_shared_profile: false,
        };
        let has_gain = shared.gain_from_regrouping(&catalog, &GroupMember::default(), &member);
        assert_eq!(has_gain, expected, "{default:?} {of_group:?}");
    }
}

#[test]
fn scopes_contradict_only_on_a_field_with_one_value() {
    for (left, right, expected) in [
        ("region:eu", "region:us", true),
        ("tags.tenant:a", "tags.tenant:b", true),
        ("site:de-*", "site:fr-*", true),
        ("site:de-*", "site:d*", false),
        ("tags.tenant:a", "tags.floor:b", false),
        ("group:a", "group:b", false),
        ("group:a OR site:hq", "NOT (group:a OR site:hq)", true),
        ("site:hq", "NOT (group:a OR site:hq)", false),
    ] {
        let [first, second] = [left, right].map(|text| Selector::parse(text).expect(text));
        assert_eq!(first.tree().contradicts(second.tree()), expected, "{left}");
    }
}
