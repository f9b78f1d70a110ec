use proptest::prelude::*;

use super::*;
use crate::{
    catalog::{Change, Conditions, Verb as ChangeVerb},
    device::{self, DeviceRecord},
    ids::Name,
    query::{Facts, Field, Known, Value},
    resource::{Catalog, Kind, Resource},
    time::Timestamp,
};

/// A device of which the site and the type are known.
struct Device(&'static str, &'static str);

impl Facts for Device {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let known = [(Field::Site, self.0), (Field::Type, self.1)];
        let value = known.into_iter().find(|(known, _)| known == field);
        value.map(|(_, value)| passes(Value::Text(value)))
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

/// Which of the devices a right reaches.
fn reached(rights: &Rights, area: Area, verb: Verb) -> [bool; 4] {
    let reach = rights.reach(area, verb);
    DEVICES.map(|device| match &reach {
        Reach::Nothing => false,
        Reach::Devices(devices) => devices.matches(&device),
        Reach::Everything => true,
    })
}

#[test]
fn built_in_roles_rise_from_looking_to_everything() {
    let roles = ["viewer", "operator", "admin"].map(|name| Rights::built_in(name).expect(name));
    let has = |area, verb| {
        roles
            .each_ref()
            .map(|role| role.reach(area, verb) == Reach::Everything)
    };
    assert_eq!(has(Area::Devices, Verb::Read), [true; 3]);
    assert_eq!(has(Area::Shadows, Verb::Write), [false, true, true]);
    assert_eq!(
        has(Area::Catalog(Kind::Site), Verb::Delete),
        [false, true, true]
    );
    assert_eq!(has(Area::Catalog(Kind::Role), Verb::Read), [true; 3]);
    assert_eq!(
        has(Area::Catalog(Kind::Role), Verb::Write),
        [false, false, true]
    );
    assert_eq!(has(Area::Cluster, Verb::Write), [false, false, true]);
    assert_eq!(has(Area::Audit, Verb::Read), [false, false, true]);
    assert_eq!(Rights::built_in("root"), None);
    let strangers = Rights::of_strangers();
    let closed = Area::all().filter(|area| strangers.reach(*area, Verb::Read) == Reach::Nothing);
    let closed: Vec<_> = closed.map(Area::word).collect();
    assert_eq!(
        closed,
        [
            "audit",
            "roles",
            "users",
            "tokens",
            "sessions",
            "authorities",
            "templates",
            "settings"
        ]
    );
}

#[test]
fn a_role_reaches_the_devices_of_its_query_and_the_site_they_are_at() {
    let role = r#"{"devices":"site:hq","rights":[{"kinds":["devices","sites","cluster","audit"],"verbs":["*"]},
        {"kinds":["policies"],"verbs":["read","write"]}]}"#;
    let rights = Rights::of_roles(&catalog(&[("hq", role)]), &names(&["hq", "nobody"]));
    let at_hq = [true, true, false, false];
    assert_eq!(reached(&rights, Area::Devices, Verb::Delete), at_hq);
    assert_eq!(reached(&rights, Area::Shadows, Verb::Read), [false; 4]);
    for (area, verb, reach) in [
        (
            Area::Cluster,
            Verb::Read,
            rights.reach(Area::Devices, Verb::Read),
        ),
        (Area::Cluster, Verb::Write, Reach::Nothing),
        (Area::Catalog(Kind::Policy), Verb::Read, Reach::Everything),
        (Area::Catalog(Kind::Policy), Verb::Write, Reach::Nothing),
        (Area::Audit, Verb::Read, Reach::Nothing),
    ] {
        assert_eq!(rights.reach(area, verb), reach, "{area:?} {verb:?}");
    }
    let sites = rights.reach(Area::Catalog(Kind::Site), Verb::Write);
    let has = |verb| ["hq", "plant"].map(|site| sites.has_site(verb, site));
    assert_eq!([has(Verb::Read), has(Verb::Write)], [[true, false]; 2]);
}

#[test]
fn who_sees_some_devices_of_a_site_sees_the_site_and_cannot_change_it() {
    let cameras = Selector::parse("type:camera site:(hq OR p*)").expect("a query");
    let rights = Rights::everything().among(&cameras);
    let sites = rights.reach(Area::Catalog(Kind::Site), Verb::Write);
    let has = |verb| ["hq", "plant", "quay"].map(|site| sites.has_site(verb, site));
    assert_eq!(has(Verb::Read), [true, true, false]);
    assert_eq!(has(Verb::Write), [false; 3]);
}

#[test]
fn a_query_that_cannot_be_answered_opens_nothing() {
    let open = |query: &str| {
        let role = format!(r#"{{"devices":"{query}","rights":[{{"kinds":["*"],"verbs":["*"]}}]}}"#);
        let rights = Rights::of_roles(&catalog(&[("role", &role)]), &names(&["role"]));
        reached(&rights, Area::Devices, Verb::Read)
    };
    assert_eq!(open("site:hq"), [true, true, false, false]);
    assert_eq!(open("NOT thingId:secret"), [false; 4]);
    assert_eq!(open("of another release:"), [false; 4]);
}

#[test]
fn asking_allocates_nothing() {
    let rights = Rights::built_in("operator").expect("a role");
    let mine = Selector::parse("site:hq AND type:cam* AND NOT region:(eu OR us)").expect("a query");
    let rights = rights.among(&mine);
    let mut record = DeviceRecord::new(device::Kind::Device, Timestamp::from_millis(1));
    record.attributes.device_type = Some("Camera".to_owned());
    record.attributes.site = Some("HQ".to_owned());
    let device = Known {
        id: "cam-7",
        record: &record,
        flapping: false,
    };
    let mut is_mine = false;
    let used = allocation_counter::measure(|| {
        if let Reach::Devices(devices) = rights.reach(Area::Devices, Verb::Write) {
            is_mine = devices.matches(&device);
        }
    });
    assert!(is_mine);
    assert_eq!(used.count_total, 0);
}

fn rights() -> impl Strategy<Value = Rights> {
    let role = prop::sample::select(vec!["viewer", "operator", "admin"]);
    let devices =
        prop::sample::select(vec!["*", "site:hq", "NOT site:hq", "type:door", "groups:a"]);
    let role = (role, devices).prop_map(|(role, devices)| {
        let devices = Selector::parse(devices).expect(devices);
        Rights::built_in(role).expect(role).among(&devices)
    });
    prop::collection::vec(role, 0..3)
        .prop_map(|roles| roles.into_iter().fold(Rights::none(), Rights::and))
}

proptest! {
    #[test]
    fn only_gives_what_both_sides_give_and_and_what_either_does(one in rights(), other in rights()) {
        let both = one.clone().only(other.clone());
        let either = one.clone().and(other.clone());
        for area in Area::all() {
            for verb in Verb::ALL {
                let of = |rights| reached(rights, area, verb);
                let sides = of(&one).into_iter().zip(of(&other));
                let (all, any): (Vec<_>, Vec<_>) = sides.map(|(a, b)| (a && b, a || b)).unzip();
                prop_assert_eq!(of(&both).to_vec(), all, "{:?} {:?}", area, verb);
                prop_assert_eq!(of(&either).to_vec(), any, "{:?} {:?}", area, verb);
            }
        }
    }
}

/// A change of the catalog that makes a resource.
fn makes(kind: Kind, name: &str, spec: &str) -> Change {
    Change {
        kind,
        name: Name::parse(name).expect(name),
        verb: ChangeVerb::Replace(spec.to_owned()),
        conditions: Conditions::default(),
        by: "anna".to_owned(),
    }
}

#[test]
fn nobody_gives_rights_that_they_do_not_have() {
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
    let rights = Rights::of_roles(&catalog, &names(&["people"]));
    let may = |change: &Change| rights.cover(&Rights::granted_by(&catalog, change));
    assert!(may(&makes(
        Kind::User,
        "ben",
        r#"{"roles": ["people"], "password": "long enough"}"#
    )));
    assert!(may(&makes(Kind::User, "ben", r#"{"roles": "eyes"}"#)));
    assert!(!may(&makes(Kind::User, "ben", r#"{"roles": ["admin"]}"#)));
    assert!(!may(&makes(
        Kind::User,
        "root",
        r#"{"roles": [], "password": "mine from now on"}"#
    )));
    let deletes = |name: &str| Change {
        verb: crate::catalog::Verb::Delete,
        ..makes(Kind::User, name, "{}")
    };
    assert!(
        !may(&deletes("root")),
        "an administrator is not theirs to take away"
    );
    assert!(may(&deletes("ben")));
    assert!(!may(&makes(Kind::Token, "deploy", r#"{"user": "root"}"#)));
    assert!(may(&makes(
        Kind::Token,
        "deploy",
        r#"{"user": "root", "roles": ["eyes"]}"#
    )));
    assert!(!may(&makes(
        Kind::Role,
        "people",
        r#"{"rights": [{"kinds": "*", "verbs": "*"}]}"#
    )));
}
