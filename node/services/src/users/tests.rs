//! People over a catalog in memory that decides by core's rules, and a clock that is told the time.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use umbel_cluster::meta::CatalogError;
use umbel_core::{
    access::{Area, Reach, Verb as May},
    catalog::{Conditions, Decision, Rejected, Verb, decide, gone_with},
    cluster,
    ids::Name,
    time::{Tick, Timestamp},
    users::IDLE_MAX,
};

use super::{
    bootstrap::FirstUser,
    gatekeeper::{Denied, Gatekeeper as _, Login, NewSession, PasswordChange, Secret},
    *,
};
use crate::{certificates::Signers, identity::Authorities};

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const PASSWORD: &str = "correct horse battery";

struct Told(AtomicU64);

impl Clock for Told {
    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.0.load(Ordering::Relaxed))
    }

    fn tick(&self) -> Tick {
        Tick::default()
    }
}

struct Shelf {
    catalog: Mutex<Catalog>,
    /// What was noted of tokens, one entry for each time.
    uses: Mutex<Vec<Vec<(Name, Timestamp)>>>,
    revision: watch::Sender<u64>,
    clock: Arc<Told>,
}

impl Records for Shelf {
    fn read(&self, read: &mut dyn FnMut(&Catalog)) {
        read(&self.catalog.lock());
    }

    fn watch(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        let decided = self.decide(&change);
        Box::pin(std::future::ready(decided.map_err(Refused::from)))
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>> {
        Box::pin(std::future::ready(Ok(*self.revision.borrow())))
    }

    fn last_use(&self, token: &Name) -> Option<Timestamp> {
        let uses = self.uses.lock();
        let mut uses = uses.iter().flatten().rev();
        uses.find(|(name, _)| name == token).map(|(_, at)| *at)
    }

    fn note_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>> {
        self.uses.lock().push(uses);
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Vault for Shelf {
    fn known_sealing_key(&self) -> Option<cluster::Secret> {
        Some(cluster::Secret::new(vec![7; 32]))
    }

    fn sealing_key(&self) -> BoxFuture<'_, Result<cluster::Secret, CatalogError>> {
        Box::pin(std::future::ready(Ok(cluster::Secret::new(vec![7; 32]))))
    }
}

impl Shelf {
    fn decide(&self, change: &Change) -> Result<Outcome, Rejected> {
        let mut catalog = self.catalog.lock();
        let (now, revision) = (self.clock.wall(), *self.revision.borrow() + 1);
        let decision = decide(&catalog, change, revision, now)?;
        let gone = gone_with(&catalog, change, &decision, now);
        let (resource, outcome) = match decision {
            Decision::Keep(since) => return Ok(Outcome::Unchanged(since)),
            Decision::Put(resource) => (Some(resource), Outcome::Changed(revision)),
            Decision::Delete => (None, Outcome::Deleted(revision)),
        };
        catalog.put(change.kind, &change.name, resource);
        for (kind, name) in &gone {
            catalog.put(*kind, name, None);
        }
        drop(catalog);
        self.revision.send_replace(revision + gone.len() as u64);
        Ok(outcome)
    }
}

struct House {
    shelf: Arc<Shelf>,
    clock: Arc<Told>,
    people: Arc<UserService>,
    key: String,
}

fn name(text: &str) -> Name {
    Name::parse(text).expect(text)
}

impl House {
    fn new() -> Self {
        let clock = Arc::new(Told(AtomicU64::new(NOW.millis())));
        let shelf = Arc::new(Shelf {
            catalog: Mutex::default(),
            uses: Mutex::default(),
            revision: watch::Sender::new(0),
            clock: Arc::clone(&clock),
        });
        let (checks, key) = (PasswordChecks::new().unwrap(), new_secret(Purpose::Machine));
        let people = UserService::start(
            Arc::clone(&shelf) as Arc<dyn Records>,
            Arc::new(checks),
            Arc::clone(&clock) as Arc<dyn Clock>,
            (&key, "key".into()),
        )
        .with_vault(Arc::clone(&shelf) as Arc<dyn Vault>);
        Self {
            shelf,
            clock,
            people: Arc::new(people),
            key,
        }
    }

    fn later(&self, span: Duration) {
        let millis = u64::try_from(span.as_millis()).unwrap();
        self.clock.0.fetch_add(millis, Ordering::Relaxed);
    }

    /// Changes the catalog as the API does, and waits until it holds.
    async fn put(&self, kind: Kind, of: &str, spec: &str) -> Result<Option<Secret>, Refused> {
        self.change(kind, of, Verb::Replace(spec.to_owned())).await
    }

    async fn change(&self, kind: Kind, of: &str, verb: Verb) -> Result<Option<Secret>, Refused> {
        let change = Change {
            kind,
            name: name(of),
            verb,
            conditions: Conditions::default(),
            by: "test".to_owned(),
        };
        let now = self.clock.wall();
        let mut prepared = prepared(&self.people.checks, self.shelf.as_ref(), now, change).await?;
        if kind == Kind::Token {
            prepared = with_signing_key(self.shelf.as_ref(), prepared).await?;
        }
        self.people.change(prepared.change).await?;
        Ok(prepared.secret)
    }

    async fn log_in(&self, user: &str, password: &str) -> Result<NewSession, Denied> {
        let login = Login {
            name: user.to_owned(),
            password: Secret::new(password),
            address: HERE,
            agent: Some("a browser\n".to_owned()),
        };
        self.people.login(login).await
    }
}

fn user(roles: &str) -> String {
    format!(r#"{{"password":"{PASSWORD}","roles":[{roles}]}}"#)
}

#[tokio::test]
async fn who_logs_in_is_known_until_the_session_ends() {
    let house = House::new();
    house
        .put(Kind::User, "anna", &user(r#""viewer""#))
        .await
        .unwrap();
    for (user, password) in [("anna", "wrong"), ("otto", PASSWORD), ("a b", PASSWORD)] {
        let refused = house.log_in(user, password).await;
        assert!(matches!(refused, Err(Denied::Unproven(_))), "{user}");
    }
    let made = house.log_in("anna", PASSWORD).await.unwrap();
    let secret = made.secret.reveal();
    let session = house.people.session(secret).unwrap();
    assert_eq!(session.principal.name.as_ref(), "anna");
    assert_eq!((&session.csrf, session.is_due), (&made.session.csrf, false));
    assert!(house.people.token(secret).is_err(), "a session is no token");
    let listed = house.people.sessions(Some("anna"));
    assert_eq!(listed[0].agent.as_deref(), Some("a browser"));
    // Another secret for the same session; the old one is good for requests on their way.
    house.later(Duration::from_hours(2));
    assert!(house.people.session(secret).unwrap().is_due);
    let rotated = house.people.rotate(secret).await.unwrap();
    assert_eq!(rotated.session.csrf, session.csrf);
    assert!(house.people.rotate(secret).await.is_err(), "only once");
    assert!(!house.people.session(secret).unwrap().is_due);
    house.later(Duration::from_mins(1));
    assert!(house.people.session(secret).is_err());
    assert!(house.people.session(rotated.secret.reveal()).is_ok());
    house.later(IDLE_MAX);
    assert!(house.people.session(rotated.secret.reveal()).is_err());
    assert!(house.people.sessions(None).is_empty());
}

#[tokio::test]
async fn a_session_ends_everywhere_with_its_user_with_the_password_and_when_somebody_says_so() {
    let house = House::new();
    let spec = user(r#""admin""#);
    // Otherwise Anna is the last administrator, who cannot be disabled.
    house.put(Kind::User, "ben", &spec).await.unwrap();
    house.put(Kind::User, "anna", &spec).await.unwrap();
    let endings: [(&str, Verb); 3] = [
        ("kept out", Verb::Merge(r#"{"disabled":true}"#.to_owned())),
        (
            "password",
            Verb::Merge(r#"{"password":"another password"}"#.to_owned()),
        ),
        ("gone", Verb::Delete),
    ];
    for (why, ending) in endings {
        let session = house.log_in("anna", PASSWORD).await.unwrap();
        let principal = session.session.principal;
        assert!(house.people.again(&principal).is_ok());
        let heard = *house.people.changes().borrow();
        house.change(Kind::User, "anna", ending).await.unwrap();
        assert!(
            house.people.session(session.secret.reveal()).is_err(),
            "{why}"
        );
        assert!(house.people.again(&principal).is_err(), "{why}");
        assert!(
            *house.people.changes().borrow() > heard,
            "streams ask again"
        );
        house.put(Kind::User, "anna", &spec).await.unwrap();
    }
    let session = house.log_in("anna", PASSWORD).await.unwrap();
    let Proof::Session(id) = &session.session.principal.by else {
        panic!("{session:?}");
    };
    assert_eq!(house.people.end_session(id).await, Ok(true));
    assert_eq!(house.people.end_session(id).await, Ok(false));
    assert!(house.people.session(session.secret.reveal()).is_err());
}

#[tokio::test]
async fn somebody_changes_the_own_password_and_stays_while_other_sessions_end() {
    let house = House::new();
    house.put(Kind::User, "anna", &user("")).await.unwrap();
    let [this, other] = [
        house.log_in("anna", PASSWORD).await.unwrap(),
        house.log_in("anna", PASSWORD).await.unwrap(),
    ];
    let change = async |present: &str, next: &str| {
        let change = PasswordChange {
            principal: this.session.principal.clone(),
            present: Secret::new(present),
            next: Secret::new(next),
            address: HERE,
        };
        house.people.change_password(change).await
    };
    let next = "the next password";
    let wrong = change("wrong", next).await;
    assert!(matches!(wrong, Err(Denied::Unproven(_))));
    let weak = change(PASSWORD, "short").await;
    assert!(matches!(weak, Err(Denied::Invalid(_))));
    change(PASSWORD, next).await.unwrap();
    assert!(house.people.session(this.secret.reveal()).is_ok());
    assert!(house.people.session(other.secret.reveal()).is_err());
    assert!(house.log_in("anna", PASSWORD).await.is_err());
    assert!(house.log_in("anna", next).await.is_ok());
}

#[tokio::test]
async fn a_token_acts_for_its_user_with_no_more_than_both_may_and_not_a_second_too_long() {
    let house = House::new();
    house
        .put(Kind::User, "anna", &user(r#""operator""#))
        .await
        .unwrap();
    let end = (NOW + Duration::from_mins(1)).rfc3339();
    let spec = format!(r#"{{"user":"anna","roles":["viewer"],"expires_at":"{end}"}}"#);
    let secret = house.put(Kind::Token, "deploy", &spec).await.unwrap();
    let secret = secret.expect("a new token is told");
    let again = house.put(Kind::Token, "deploy", &spec).await.unwrap();
    assert_eq!(again, None, "once");
    let token = house.people.token(secret.reveal()).unwrap();
    assert_eq!(token.name.as_ref(), "token:deploy");
    let may = |verb| token.rights.reach(Area::Devices, verb) != Reach::Nothing;
    assert_eq!((may(May::Read), may(May::Write)), (true, false));
    let mistyped = secret.reveal().replace("pat_", "pat_x");
    assert!(house.people.token(&mistyped).is_err());
    // Another secret, and the old one is worth nothing.
    let another = house.change(
        Kind::Token,
        "deploy",
        Verb::Merge(r#"{"secret":null}"#.to_owned()),
    );
    let another = another.await.unwrap().expect("told");
    assert!(house.people.token(secret.reveal()).is_err());
    assert!(house.people.token(another.reveal()).is_ok());
    house.later(Duration::from_mins(1));
    let late = house
        .people
        .token(another.reveal())
        .unwrap_err()
        .to_string();
    assert!(late.contains("expired at"), "{late}");
    assert!(house.people.again(&token).is_err());
}

#[tokio::test]
async fn only_a_token_that_is_made_for_it_signs_and_its_secret_is_stored_sealed() {
    let house = House::new();
    house.put(Kind::User, "anna", &user("")).await.unwrap();
    let (plain, signing) = (r#"{"user":"anna"}"#, r#"{"user":"anna","aws":true}"#);
    let merge = |patch: &str| house.change(Kind::Token, "boto", Verb::Merge(patch.to_owned()));
    let signs_with = || {
        let (principal, secret) = house.people.signer("boto")?;
        assert_eq!(principal.name.as_ref(), "token:boto");
        Ok::<_, Denied>(secret)
    };
    house.put(Kind::Token, "boto", plain).await.unwrap();
    assert!(signs_with().is_err());
    let too_late = house.put(Kind::Token, "boto", signing).await.unwrap_err();
    assert!(too_late.to_string().contains("only a new secret"));
    let made = merge(r#"{"aws":true,"secret":null}"#).await.unwrap();
    assert_eq!(signs_with().ok(), made);
    let stored = || {
        let catalog = house.shelf.catalog.lock();
        let token = catalog.get(Kind::Token, &name("boto")).unwrap();
        token.spec.clone()
    };
    let secret = made.expect("told");
    assert!(stored().contains("sealed:") && !stored().contains(secret.reveal()));
    assert!(!Kind::Token.shown(&stored()).contains("sealed:"));
    // The same document again changes nothing, and another secret signs from then on.
    house.put(Kind::Token, "boto", signing).await.unwrap();
    assert_eq!(signs_with().unwrap(), secret);
    let another = merge(r#"{"secret":null}"#).await.unwrap().expect("told");
    assert_eq!(signs_with().unwrap(), another);
    house.put(Kind::Token, "boto", plain).await.unwrap();
    assert!(signs_with().is_err() && !stored().contains("sealed:"));
    assert!(house.people.token(another.reveal()).is_ok());
}

#[tokio::test]
async fn the_last_use_of_tokens_is_noted_together_and_once_an_hour() {
    let house = House::new();
    house.put(Kind::User, "anna", &user("")).await.unwrap();
    let mut secrets = Vec::new();
    for token in ["build", "deploy", "idle"] {
        let made = house.put(Kind::Token, token, r#"{"user":"anna"}"#);
        secrets.push(made.await.unwrap().expect("told"));
    }
    let directory = &house.people.directory;
    let mut since = Timestamp::default();
    for minutes in [0, 1, 58, 1, 1] {
        house.later(Duration::from_mins(minutes));
        for secret in &secrets[..2] {
            house.people.token(secret.reveal()).unwrap();
        }
        // Another change of people makes new copies of all tokens.
        let change = format!(r#"{{"full_name":"{minutes}"}}"#);
        house
            .change(Kind::User, "anna", Verb::Merge(change))
            .await
            .unwrap();
        since = token_usage::note(house.shelf.as_ref(), directory, since)
            .await
            .expect("recorded");
    }
    let noted = |minutes: u64| {
        let at = NOW + Duration::from_mins(minutes);
        vec![(name("build"), at), (name("deploy"), at)]
    };
    assert_eq!(*house.shelf.uses.lock(), [noted(0), noted(60)]);
}

#[tokio::test]
async fn who_reads_the_data_folder_may_everything_and_who_is_only_here_not_all() {
    let house = House::new();
    let may = |principal: &Principal, kind| {
        principal.rights.reach(Area::Catalog(kind), May::Write) == Reach::Everything
    };
    let owner = house.people.token(&house.key).unwrap();
    let local = house.people.local();
    assert_eq!(
        (may(&owner, Kind::User), may(&owner, Kind::Site)),
        (true, true)
    );
    assert_eq!(
        (may(&local, Kind::User), may(&local, Kind::Site)),
        (false, true)
    );
    let other = new_secret(Purpose::Machine);
    assert!(house.people.token(&other).is_err());
}

#[tokio::test]
async fn secrets_leave_as_hashes_and_the_same_password_again_is_no_change() {
    let house = House::new();
    let stored = || {
        let catalog = house.shelf.catalog.lock();
        catalog
            .get(Kind::User, &name("anna"))
            .unwrap()
            .as_ref()
            .clone()
    };
    house.put(Kind::User, "anna", &user("")).await.unwrap();
    let made = stored();
    assert!(!made.spec.contains(PASSWORD) && made.spec.contains("$argon2id$"));
    house.put(Kind::User, "anna", &user("")).await.unwrap();
    assert_eq!(stored(), made);
    let brought = umbel_pki::password::hash(b"from another place").unwrap();
    let spec = format!(r#"{{"password":"{brought}"}}"#);
    house.put(Kind::User, "anna", &spec).await.unwrap();
    assert!(stored().spec.contains(&brought));
    for (kind, spec, pointer) in [
        (Kind::User, r#"{"password":"short"}"#, "/spec/password"),
        (
            Kind::User,
            r#"{"password":"anna-anna-anna"}"#,
            "/spec/password",
        ),
        (
            Kind::User,
            r#"{"password":"$argon2id$v=19"}"#,
            "/spec/password",
        ),
        (
            Kind::Token,
            r#"{"user":"anna","secret":"mine"}"#,
            "/spec/secret",
        ),
        (
            Kind::Authority,
            r#"{"certificate":"PEM"}"#,
            "/spec/certificate",
        ),
    ] {
        let refused = house.put(kind, "anna", spec).await;
        let Err(Refused::Rejected(Rejected::Invalid(fault))) = refused else {
            panic!("{spec}: {refused:?}");
        };
        assert_eq!(fault.pointer, pointer);
    }
}

#[tokio::test]
async fn the_first_user_is_made_once_and_the_password_is_for_one_reader() {
    use std::os::unix::fs::PermissionsExt as _;

    let house = House::new();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("admin-password");
    let first = || FirstUser {
        file: Some(file.clone()),
    };
    // Two nodes of a cluster start at once.
    let people = || Arc::clone(&house.people);
    tokio::join!(first().found(people()), first().found(people()));
    let password = std::fs::read_to_string(&file).unwrap();
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let session = house.log_in("admin", password.trim()).await.unwrap();
    let rights = session.session.principal.rights;
    assert_eq!(rights, Arc::new(Rights::everything()));
    std::fs::remove_file(&file).unwrap();
    first().found(people()).await;
    assert!(!file.exists(), "there is one already");
}

/// Not a measurement: a check that walks over all tokens would take milliseconds.
#[tokio::test]
async fn a_check_of_a_token_does_not_depend_on_how_many_there_are() {
    let house = House::new();
    let mut last = None;
    for n in 0..10 {
        let user = format!("u{n}");
        house
            .put(Kind::User, &user, r#"{"roles":["operator"]}"#)
            .await
            .unwrap();
        for token in 0..10 {
            let spec = format!(r#"{{"user":"{user}"}}"#);
            last = house
                .put(Kind::Token, &format!("t{n}-{token}"), &spec)
                .await
                .unwrap();
        }
    }
    let secret = last.unwrap();
    let began = Instant::now();
    for _ in 0..1000 {
        house.people.token(secret.reveal()).unwrap();
    }
    let each = began.elapsed() / 1000;
    assert!(each < Duration::from_millis(1), "{each:?}");
}

/// Somebody may have brought the authority of a maker before the first node was ready.
#[tokio::test]
async fn a_new_cluster_takes_over_the_authority_of_its_machine_beside_that_of_a_maker() {
    let house = House::new();
    let maker = umbel_pki::Signer::create("maker", NOW).unwrap();
    let pem = serde_json::json!(maker.certificate().pem);
    let spec = format!(r#"{{"certificate":{pem},"key":"sealed:1","bootstrap":true}}"#);
    let brought = Change {
        kind: Kind::Authority,
        name: name("maker"),
        verb: Verb::Create(spec),
        conditions: Conditions::default(),
        by: "anna".to_owned(),
    };
    house.shelf.decide(&brought).unwrap();
    let folder = tempfile::tempdir().unwrap();
    umbel_pki::Authority::create(folder.path(), "ours", NOW).unwrap();
    let signers = Signers::new(
        Arc::clone(&house.shelf) as Arc<dyn Vault>,
        Arc::clone(&house.clock) as Arc<dyn Clock>,
        Authorities::default(),
    );
    for _ in 0..2 {
        signers.take_over(&folder.path().join("ca.pem")).await;
    }
    let catalog = house.shelf.catalog.lock();
    let all = catalog.list(Kind::Authority, None);
    let names: Vec<_> = all.map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["default", "maker"]);
}
