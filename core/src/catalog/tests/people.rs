//! People, what they log in with, and what goes when they go.

use std::time::Duration;

use super::*;

const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaA";

impl World {
    /// Changes the catalog together with what goes with the change, and says what that was.
    fn change_with(&mut self, change: &Change, now: Timestamp) -> Vec<String> {
        let decision = decide(&self.catalog, change, self.revision + 1, now).unwrap();
        let gone = gone_with(&self.catalog, change, &decision, now);
        let resource = match decision {
            Decision::Keep(_) => return Vec::new(),
            Decision::Put(resource) => Some(resource),
            Decision::Delete => None,
        };
        self.revision += 1;
        self.catalog.put(change.kind, &change.name, resource);
        for (kind, name) in &gone {
            self.revision += 1;
            self.catalog.put(*kind, name, None);
        }
        gone.iter().map(|(_, name)| name.to_string()).collect()
    }

    fn log_in(&mut self, user: &str, session: &str, now: Timestamp) -> Vec<String> {
        let session_of = Session {
            user: name(user),
            secret: Some("ab".repeat(32)),
            previous: None,
            csrf: "c".to_owned(),
            address: Some([10, 0, 0, 1].into()),
            agent: Some("curl".to_owned()),
            made_at: now,
            ends_at: now + IDLE_MAX,
        };
        let verb = Verb::Create(session_of.spec());
        let gone = self.change_with(&change(Kind::Session, session, verb), now);
        let made = self.catalog.get(Kind::Session, &name(session)).unwrap();
        assert_eq!(Session::of(made), Some(session_of));
        gone
    }
}

fn user(password: &str) -> Verb {
    Verb::Replace(format!(r#"{{"password":"{password}","roles":["viewer"]}}"#))
}

#[test]
#[expect(clippy::too_many_lines, reason = "a list")]
fn each_kind_names_what_is_wrong_with_people() {
    let mut world = World::default();
    world.put(Kind::User, "anna", "{}").unwrap();
    for (kind, spec, pointer, detail) in [
        (
            Kind::User,
            r#"{"password":"plain"}"#,
            "/spec/password",
            "hashed",
        ),
        (Kind::User, r#"{"email":"anna"}"#, "/spec/email", "@"),
        (Kind::User, r#"{"disabled":"no"}"#, "/spec/disabled", "true"),
        (
            Kind::User,
            r#"{"roles":["boss"]}"#,
            "/spec/roles/0",
            "no role `boss`",
        ),
        (
            Kind::User,
            r#"{"roles":["admin","admin"]}"#,
            "/spec/roles/1",
            "twice",
        ),
        (Kind::Token, "{}", "/spec/user", "name one"),
        (
            Kind::Token,
            r#"{"user":"otto"}"#,
            "/spec/user",
            "no user `otto`",
        ),
        (
            Kind::Token,
            r#"{"user":"anna","secret":"x"}"#,
            "/spec/secret",
            "made by",
        ),
        (
            Kind::Token,
            r#"{"user":"anna","expires_at":"soon"}"#,
            "/spec/expires_at",
            "2027",
        ),
        (
            Kind::Token,
            r#"{"user":"anna","devices":"sit:x"}"#,
            "/spec/devices",
            "`site`",
        ),
        (Kind::Authority, "{}", "/spec/certificate", "PEM"),
        (
            Kind::Authority,
            r#"{"certificate":"-----BEGIN PRIVATE KEY-----"}"#,
            "/spec/certificate",
            "does not belong here",
        ),
        (
            Kind::Authority,
            r#"{"device_keys":"rsa-1024"}"#,
            "/spec/device_keys",
            "`rsa-2048`",
        ),
    ] {
        let found = fault(world.put(kind, "x", spec));
        assert_eq!(found.0, pointer, "{spec}: {}", found.1);
        assert!(found.1.contains(detail), "{spec}: {}", found.1);
    }
    for taken in ["local", "token:deploy"] {
        assert_eq!(fault(world.put(Kind::User, taken, "{}")).0, "/name");
    }
}

#[test]
fn a_secret_is_shown_as_set_and_kept_until_another_one_or_null_comes() {
    let mut world = World::default();
    let password = |world: &World| {
        let anna = world.catalog.get(Kind::User, &name("anna"));
        anna.and_then(|anna| User::of(anna).password)
    };
    // From a file that another catalog wrote: there is nothing to keep.
    world
        .put(Kind::User, "anna", r#"{"password":"set"}"#)
        .unwrap();
    assert_eq!(password(&world), None);
    world
        .decide(&change(Kind::User, "anna", user(HASH)))
        .unwrap();
    let stored = world.spec(Kind::User, "anna").to_owned();
    let shown = Kind::User.shown(&stored).into_owned();
    assert_eq!(shown, r#"{"password":"set","roles":["viewer"]}"#);
    for same in [shown.as_str(), r#"{"roles":["viewer"]}"#] {
        let kept = world.put(Kind::User, "anna", same);
        assert_eq!(kept, Ok(Decision::Keep(2)), "{same}");
    }
    let patch = Verb::Merge(r#"{"roles":["operator"],"password":"set"}"#.to_owned());
    world.decide(&change(Kind::User, "anna", patch)).unwrap();
    assert_eq!(password(&world).as_deref(), Some(HASH));
    world
        .put(Kind::User, "anna", r#"{"password":null}"#)
        .unwrap();
    assert_eq!(password(&world), None);
}

#[test]
fn tokens_and_sessions_go_with_their_user_and_sessions_with_the_password() {
    let mut world = World::default();
    for anybody in ["anna", "otto"] {
        world
            .decide(&change(Kind::User, anybody, user(HASH)))
            .unwrap();
        world.log_in(anybody, &format!("s-{anybody}"), NOW);
        let token = format!(r#"{{"user":"{anybody}"}}"#);
        world
            .put(Kind::Token, &format!("t-{anybody}"), &token)
            .unwrap();
    }
    let same = world.change_with(&change(Kind::User, "anna", user(HASH)), NOW);
    assert!(same.is_empty(), "{same:?}");
    let another = HASH.replace("aGFzaA", "aGFzaB");
    let gone = world.change_with(&change(Kind::User, "anna", user(&another)), NOW);
    assert_eq!(gone, ["s-anna"]);
    world.log_in("anna", "s-again", NOW);
    let gone = world.change_with(&change(Kind::User, "anna", Verb::Delete), NOW);
    assert_eq!(gone, ["t-anna", "s-again"]);
    assert_eq!(world.catalog.len(), 3, "those of others stay");
}

#[test]
fn a_role_stays_while_somebody_has_it() {
    let mut world = World::default();
    world.put(Kind::Role, "till", "{}").unwrap();
    world
        .put(Kind::User, "anna", r#"{"roles":["till"]}"#)
        .unwrap();
    let refused = world.decide(&change(Kind::Role, "till", Verb::Delete));
    let refused = refused.unwrap_err().to_string();
    assert_eq!(refused, "it is needed by user `anna`");
}

#[test]
fn nobody_has_more_than_twenty_sessions_and_those_that_are_over_go() {
    let mut world = World::default();
    for anybody in ["anna", "otto"] {
        world.put(Kind::User, anybody, "{}").unwrap();
    }
    for n in 0..20 {
        assert!(world.log_in("anna", &format!("a{n}"), NOW).is_empty());
    }
    assert!(world.log_in("otto", "o0", NOW).is_empty());
    assert_eq!(world.log_in("anna", "a20", NOW), ["a0"]);
    let later = NOW + IDLE_MAX + Duration::from_secs(1);
    assert_eq!(world.log_in("otto", "o1", later).len(), 21);
    assert_eq!(world.catalog.list(Kind::Session, None).count(), 1);
}

#[test]
fn the_first_user_is_made_only_while_there_is_none() {
    let mut world = World::default();
    let first = change(Kind::User, "admin", Verb::Found("{}".to_owned()));
    world.decide(&first).unwrap();
    world.put(Kind::User, "anna", "{}").unwrap();
    world
        .decide(&change(Kind::User, "admin", Verb::Delete))
        .unwrap();
    let late = world.decide(&first);
    assert_eq!(late, Err(Rejected::Exists(Kind::User, name("admin"))));
}

#[test]
fn a_user_has_a_hundred_tokens() {
    let mut world = World::default();
    world.put(Kind::User, "anna", "{}").unwrap();
    let token = r#"{"user":"anna"}"#;
    for n in 0..100 {
        world.put(Kind::Token, &n.to_string(), token).unwrap();
    }
    let refused = world.put(Kind::Token, "x", token).unwrap_err();
    assert!(matches!(refused, Rejected::Full { max: 100, .. }));
}
