use super::*;
use crate::{
    access::{Area, Reach, Rights},
    catalog::sealed::{self, Cipher},
    quota::SINKS_MAX,
    sinks::{Sink, Target},
};

fn sink(spec: &str) -> Sink {
    let mut world = World::default();
    world.put(Kind::Sink, "s", spec).expect(spec);
    Sink::of(world.catalog.get(Kind::Sink, &name("s")).unwrap()).unwrap()
}

#[test]
fn addresses_are_read_as_people_copy_them() {
    let kafka = sink(r#"{"type":"kafka","brokers":"A:1, [::1]:2,b","topic":"t","streams":"*"}"#);
    let Target::Kafka(target) = &kafka.target else {
        panic!("{kafka:?}");
    };
    let brokers: Vec<_> = target.brokers.iter().map(ToString::to_string).collect();
    assert_eq!(brokers, ["a:1", "[::1]:2", "b:9092"]);
    assert!(kafka.takes_stream("any", false) && !kafka.takes_topic("a"));
    let postgres = sink(r#"{"type":"postgres","url":"postgresql://a%40b@db/f?sslmode=disable"}"#);
    let Target::Postgres(target) = &postgres.target else {
        panic!("{postgres:?}");
    };
    assert_eq!((&*target.username, &*target.database), ("a@b", "f"));
    assert!(postgres.tls.is_none());
    assert!(postgres.takes_stream("any", true) && !postgres.takes_stream("any", false));
}

#[test]
fn what_leaves_the_machine_has_tls_unless_people_say_no() {
    let has_tls = |more: &str| {
        let spec = format!(r#"{{"type":"kafka","topic":"t",{more}}}"#);
        sink(&spec).tls.is_some()
    };
    assert!(has_tls(r#""brokers":["localhost","kafka"]"#));
    assert!(!has_tls(r#""brokers":["kafka"],"tls":false"#));
    assert!(!has_tls(r#""brokers":["127.0.0.1"]"#));
}

/// A spec, the member that is wrong in it, and a word of what is said of that.
const MISTAKES: &[(&str, &str, &str)] = &[
    (r#""url":"https://h""#, "type", "kafka"),
    (r#""type":"webhook","url":"http://h/""#, "url", "tls: false"),
    (r#""type":"webhook","url":"h/x""#, "url", "https://"),
    (
        r#""type":"webhook","url":"https://h:0""#,
        "url",
        "host:port",
    ),
    (
        r#""type":"webhook","url":"https://h","topic":"t""#,
        "topic",
        "this type",
    ),
    (
        r#""type":"webhook","url":"https://h","ca":"/etc/ca.pem""#,
        "ca",
        "file",
    ),
    (
        r#""type":"webhook","url":"https://h","authorization":"hush\nX: 1""#,
        "authorization",
        "line",
    ),
    (
        r#""type":"webhook","url":"https://h","spool":{"size":"1KiB"}"#,
        "spool/size",
        "1MiB",
    ),
    (
        r#""type":"postgres","url":"postgres://u:hush@h/d""#,
        "url",
        "password",
    ),
    (
        r#""type":"postgres","url":"postgres://u@h/d?password=hush""#,
        "url",
        "sslmode",
    ),
    (
        r#""type":"postgres","url":"postgres://u@%2Frun/d""#,
        "url",
        "one server",
    ),
    (
        r#""type":"postgres","url":"postgres://u@h/d","schema":"a\"b""#,
        "schema",
        "letters",
    ),
    (
        r#""type":"postgres","url":"postgres://u@h/d","retention":"13m""#,
        "retention",
        "1d",
    ),
    (
        r#""type":"kafka","brokers":"h","topic":"a/b""#,
        "topic",
        "letters",
    ),
    (
        r#""type":"kafka","brokers":"h","topic":"t","password":"hush""#,
        "sasl",
        "PLAIN",
    ),
    (
        r#""type":"kafka","brokers":"h","topic":"t","topics":["a#"]"#,
        "topics/0",
        "wildcard",
    ),
    (r#""type":"mqtt","url":"mqtts://h""#, "out", "requires"),
    (
        r#""type":"mqtt","url":"mqtts://h","in":[{"filter":"a/#","strip":"b/"}]"#,
        "in/0/strip",
        "prefix",
    ),
];

#[test]
fn a_mistake_is_named_by_its_place_and_no_secret_is_quoted() {
    for (spec, member, word) in MISTAKES {
        let refused = World::default().put(Kind::Sink, "s", &format!("{{{spec}}}"));
        let (pointer, detail) = fault(refused);
        assert_eq!(pointer, format!("/spec/{member}"), "{spec}");
        assert!(
            detail.contains(word) && !detail.contains("hush"),
            "{detail}"
        );
    }
}

#[test]
fn a_sink_that_is_made_again_is_another_one() {
    let mut world = World::default();
    let put = |world: &mut World, spec: &str| {
        world.put(Kind::Sink, "s", spec).unwrap();
        Sink::created(world.catalog.get(Kind::Sink, &name("s")).unwrap())
    };
    assert_eq!(put(&mut world, HOOK), 1);
    assert_eq!(put(&mut world, &HOOK.replace("//a", "//b")), 1);
    world
        .decide(&change(Kind::Sink, "s", Verb::Delete))
        .unwrap();
    assert_eq!(put(&mut world, HOOK), 4);
}

#[test]
fn there_are_only_so_many_sinks() {
    let mut world = World::default();
    let mut put = |at: usize, path| {
        let spec = format!(r#"{{"type":"webhook","url":"https://h/{path}"}}"#);
        world.put(Kind::Sink, &format!("s{at}"), &spec)
    };
    assert!((0..SINKS_MAX).all(|at| put(at, "a").is_ok()));
    assert!(matches!(put(SINKS_MAX, "a"), Err(Rejected::Full { .. })));
    assert!(put(0, "b").is_ok());
}

#[test]
fn operators_see_sinks_and_who_makes_one_has_to_see_everything() {
    use crate::access::Verb::{Read, Write};
    let (operator, sinks) = (
        Rights::built_in("operator").unwrap(),
        Area::Catalog(Kind::Sink),
    );
    assert_eq!(operator.reach(sinks, Read), Reach::Everything);
    assert_eq!(operator.reach(sinks, Write), Reach::Nothing);
    let needed = |spec: &str| {
        let change = change(Kind::Sink, "s", Verb::Create(spec.to_owned()));
        Rights::granted_by(&Catalog::default(), &change)
    };
    let (out, both) = (needed(r#"{"out":[]}"#), needed(r#"{"in":[]}"#));
    assert_eq!(out.reach(Area::Devices, Read), Reach::Everything);
    assert_eq!(out.reach(Area::Clients, Write), Reach::Nothing);
    assert_eq!(both.reach(Area::Clients, Write), Reach::Everything);
}

/// Hides nothing, and opens only in the same context.
struct Envelope;

impl Cipher for Envelope {
    fn seal(&self, context: &str, plain: &str) -> Option<String> {
        Some(format!("sealed:{context}|{plain}"))
    }

    fn open(&self, context: &str, sealed: &str) -> Option<String> {
        let plain = sealed.strip_prefix(&format!("sealed:{context}|"));
        plain.map(str::to_owned)
    }
}

impl World {
    fn sealed(&self, verb: Verb) -> Result<Change, Rejected> {
        let current = self.catalog.get(Kind::Sink, &name("s"));
        let change = change(Kind::Sink, "s", verb);
        sealed::seal(change, current.map(AsRef::as_ref), &Envelope)
    }

    fn apply(&mut self, verb: fn(String) -> Verb, spec: &str) -> Result<Decision, Rejected> {
        self.decide(&self.sealed(verb(spec.to_owned()))?)
    }

    fn opened(&self) -> Result<String, &'static str> {
        let stored = self.catalog.get(Kind::Sink, &name("s")).unwrap();
        let opened = sealed::open((Kind::Sink, &name("s")), stored, &Envelope);
        opened.map(|open| crate::json::Json::Object(open.said()).to_text())
    }
}

const HOOK: &str = r#"{"secret":"hush","type":"webhook","url":"https://a"}"#;

#[test]
fn a_secret_is_sealed_for_its_destination_and_kept_while_that_stays() {
    let mut world = World::default();
    world.apply(Verb::Replace, HOOK).unwrap();
    let stored = r#"sealed:sink/s/secret {\"type\":\"webhook\",\"url\":\"https://a\"}|hush"#;
    let golden = HOOK
        .replace("hush", stored)
        .replacen('{', r#"{"$status":1,"#, 1);
    assert_eq!(world.spec(Kind::Sink, "s"), golden);
    assert_eq!(world.opened().as_deref(), Ok(HOOK));
    for same in [HOOK, &HOOK.replace("hush", "set")] {
        assert_eq!(world.apply(Verb::Replace, same), Ok(Decision::Keep(1)));
    }
    world.apply(Verb::Merge, r#"{"paused":true}"#).unwrap();
    assert!(world.opened().unwrap().contains(r#""secret":"hush""#));
    let copied = world.apply(Verb::Replace, &HOOK.replace("hush", stored));
    assert!(fault(copied).1.contains("not an encrypted one"));
}

#[test]
fn a_stored_secret_is_not_sent_elsewhere() {
    let mut world = World::default();
    world.apply(Verb::Replace, HOOK).unwrap();
    for patch in [
        r#"{"url":"https://b"}"#,
        r#"{"url":"https://b","secret":"set"}"#,
    ] {
        let (pointer, detail) = fault(world.apply(Verb::Merge, patch));
        assert_eq!(pointer, "/spec/secret");
        assert!(detail.starts_with("`url` changes"), "{detail}");
    }
    let again = r#"{"url":"https://b","secret":"hush"}"#;
    world.apply(Verb::Merge, again).unwrap();
    assert_eq!(world.opened(), Ok(HOOK.replace("//a", "//b")));
    let removed = r#"{"url":"https://c","secret":null}"#;
    world.apply(Verb::Merge, removed).unwrap();
    // Prepared while there was no secret, decided when there is one.
    let late = world.sealed(Verb::Merge(r#"{"url":"https://d"}"#.to_owned()));
    world.apply(Verb::Replace, HOOK).unwrap();
    world.decide(&late.unwrap()).unwrap();
    assert_eq!(world.opened(), Err("secret"));
}
