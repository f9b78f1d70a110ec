//! User management tests, with an in-memory catalog that applies the core rules and a manual clock.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use umbel_cluster::meta::CatalogError;
use umbel_core::{
    access::{AccessScope, Area, Verb as May},
    catalog::{ChangeError, Conditions, Decision, Verb, cascading_deletes, decide},
    cluster,
    ids::Name,
    time::{Tick, Timestamp},
    users::SESSION_IDLE_TIMEOUT,
};

use super::{
    bootstrap::FirstUser,
    gatekeeper::{AuthenticationError, Gatekeeper as _, Login, NewSession, PasswordChange, Secret},
    *,
};
use crate::{certificates::Signers, identity::ClientCaStore};

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const PASSWORD: &str = "correct horse battery";

struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.0.load(Ordering::Relaxed))
    }

    fn tick(&self) -> Tick {
        Tick::default()
    }
}

struct MemoryCatalog {
    catalog: Mutex<Catalog>,
    /// Recorded token uses, one entry per batch.
    uses: Mutex<Vec<Vec<(Name, Timestamp)>>>,
    revision: watch::Sender<u64>,
    /// Reads see an empty catalog until this many changes were submitted.
    lag: Mutex<u32>,
    clock: Arc<ManualClock>,
}

impl CatalogAccess for MemoryCatalog {
    fn read(&self, read: &mut dyn FnMut(&Catalog)) {
        if *self.lag.lock() > 0 {
            return read(&Catalog::default());
        }
        read(&self.catalog.lock());
    }

    fn watch(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>> {
        let mut result = self.decide(&change).map_err(Refused::from);
        let mut lag = self.lag.lock();
        *lag = lag.saturating_sub(1);
        if *lag > 0 {
            result = result.and(Err(Refused::Unknown));
        }
        Box::pin(std::future::ready(result))
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>> {
        Box::pin(std::future::ready(Ok(*self.revision.borrow())))
    }

    fn last_use(&self, token: &Name) -> Option<Timestamp> {
        let uses = self.uses.lock();
        let mut uses = uses.iter().flatten().rev();
        uses.find(|(name, _)| name == token).map(|(_, at)| *at)
    }

    fn record_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>> {
        self.uses.lock().push(uses);
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Vault for MemoryCatalog {
    fn known_sealing_key(&self) -> Option<cluster::Secret> {
        Some(cluster::Secret::new(vec![7; 32]))
    }

    fn sealing_key(&self) -> BoxFuture<'_, Result<cluster::Secret, CatalogError>> {
        Box::pin(std::future::ready(Ok(cluster::Secret::new(vec![7; 32]))))
    }
}

impl MemoryCatalog {
    fn decide(&self, change: &Change) -> Result<Outcome, ChangeError> {
        let mut catalog = self.catalog.lock();
        let (now, revision) = (self.clock.wall(), *self.revision.borrow() + 1);
        let decision = decide(&catalog, change, revision, now)?;
        let gone = cascading_deletes(&catalog, change, &decision, now);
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

struct Fixture {
    shelf: Arc<MemoryCatalog>,
    clock: Arc<ManualClock>,
    people: Arc<UserService>,
    key: String,
}

fn name(text: &str) -> Name {
    Name::parse(text).expect(text)
}

impl Fixture {
    fn new() -> Self {
        let clock = Arc::new(ManualClock(AtomicU64::new(NOW.millis())));
        let shelf = Arc::new(MemoryCatalog {
            catalog: Mutex::default(),
            uses: Mutex::default(),
            lag: Mutex::default(),
            revision: watch::Sender::new(0),
            clock: Arc::clone(&clock),
        });
        let (checks, key) = (PasswordChecker::default(), new_secret(Purpose::Machine));
        let people = UserService::start(
            Arc::clone(&shelf) as Arc<dyn CatalogAccess>,
            Arc::new(checks),
            Arc::clone(&clock) as Arc<dyn Clock>,
            &key,
            "key".into(),
        )
        .with_vault(Arc::clone(&shelf) as Arc<dyn Vault>);
        Self {
            shelf,
            clock,
            people: Arc::new(people),
            key,
        }
    }

    fn advance(&self, span: Duration) {
        let millis = u64::try_from(span.as_millis()).unwrap();
        self.clock.0.fetch_add(millis, Ordering::Relaxed);
    }

    /// Changes the catalog as the API does, and waits until the change is applied.
    async fn put(
        &self,
        kind: Kind,
        resource_name: &str,
        spec: &str,
    ) -> Result<Option<Secret>, Refused> {
        self.change(kind, resource_name, Verb::Replace(spec.to_owned()))
            .await
    }

    async fn change(
        &self,
        kind: Kind,
        resource_name: &str,
        verb: Verb,
    ) -> Result<Option<Secret>, Refused> {
        let change = Change {
            kind,
            name: name(resource_name),
            verb,
            conditions: Conditions::default(),
            caller: "test".to_owned(),
        };
        let now = self.clock.wall();
        let mut prepared =
            prepare_change(&self.people.passwords, self.shelf.as_ref(), now, change).await?;
        if kind == Kind::Token {
            prepared = with_signing_key(self.shelf.as_ref(), prepared).await?;
        }
        self.people.change(prepared.change).await?;
        Ok(prepared.secret)
    }

    async fn log_in(&self, user: &str, password: &str) -> Result<NewSession, AuthenticationError> {
        let login = Login {
            name: user.to_owned(),
            password: Secret::new(password),
            address: LOOPBACK,
            user_agent: Some("a browser\n".to_owned()),
        };
        self.people.login(login).await
    }
}

fn user(roles: &str) -> String {
    format!(r#"{{"password":"{PASSWORD}","roles":[{roles}]}}"#)
}

#[tokio::test]
async fn session_authenticates_until_it_expires() {
    let fixture = Fixture::new();
    fixture
        .put(Kind::User, "anna", &user(r#""viewer""#))
        .await
        .unwrap();
    for (user, password) in [("anna", "wrong"), ("otto", PASSWORD), ("a b", PASSWORD)] {
        let refused = fixture.log_in(user, password).await;
        assert!(
            matches!(refused, Err(AuthenticationError::Unauthenticated(_))),
            "{user}"
        );
    }
    let login = fixture.log_in("anna", PASSWORD).await.unwrap();
    let secret = login.secret.reveal();
    let session = fixture.people.session(secret).unwrap();
    assert_eq!(session.principal.name.as_ref(), "anna");
    assert_eq!(
        (&session.csrf_token, session.needs_rotation),
        (&login.session.csrf_token, false)
    );
    assert!(
        fixture.people.token(secret).is_err(),
        "a session secret is not a token"
    );
    let listed = fixture.people.sessions(Some("anna"));
    assert_eq!(listed[0].user_agent.as_deref(), Some("a browser"));
    // After rotation, the old secret stays valid for requests in flight.
    fixture.advance(Duration::from_hours(2));
    assert!(fixture.people.session(secret).unwrap().needs_rotation);
    let rotated = fixture.people.rotate(secret).await.unwrap();
    assert_eq!(rotated.session.csrf_token, session.csrf_token);
    assert!(fixture.people.rotate(secret).await.is_err(), "only once");
    assert!(!fixture.people.session(secret).unwrap().needs_rotation);
    fixture.advance(Duration::from_mins(1));
    assert!(fixture.people.session(secret).is_err());
    assert!(fixture.people.session(rotated.secret.reveal()).is_ok());
    fixture.advance(SESSION_IDLE_TIMEOUT);
    assert!(fixture.people.session(rotated.secret.reveal()).is_err());
    assert!(fixture.people.sessions(None).is_empty());
}

#[tokio::test]
async fn session_ends_on_user_removal_password_change_and_logout() {
    let fixture = Fixture::new();
    let spec = user(r#""admin""#);
    // Otherwise Anna is the last administrator, who cannot be disabled.
    fixture.put(Kind::User, "ben", &spec).await.unwrap();
    fixture.put(Kind::User, "anna", &spec).await.unwrap();

    let cases: [(&str, Verb); 3] = [
        ("kept out", Verb::Merge(r#"{"disabled":true}"#.to_owned())),
        (
            "password",
            Verb::Merge(r#"{"password":"another password"}"#.to_owned()),
        ),
        ("gone", Verb::Delete),
    ];
    for (label, verb) in cases {
        let session = fixture.log_in("anna", PASSWORD).await.unwrap();
        let principal = session.session.principal;
        assert!(fixture.people.revalidate(&principal).is_ok());

        let changes_before = *fixture.people.changes().borrow();
        fixture.change(Kind::User, "anna", verb).await.unwrap();
        assert!(
            fixture.people.session(session.secret.reveal()).is_err(),
            "{label}"
        );
        assert!(fixture.people.revalidate(&principal).is_err(), "{label}");
        assert!(
            *fixture.people.changes().borrow() > changes_before,
            "open streams are reauthorized"
        );
        fixture.put(Kind::User, "anna", &spec).await.unwrap();
    }

    let session = fixture.log_in("anna", PASSWORD).await.unwrap();
    let AuthMethod::Session(id) = &session.session.principal.auth_method else {
        panic!("{session:?}");
    };
    assert_eq!(fixture.people.end_session(id).await, Ok(true));
    assert_eq!(fixture.people.end_session(id).await, Ok(false));
    assert!(fixture.people.session(session.secret.reveal()).is_err());
}

#[tokio::test]
async fn password_change_keeps_only_the_current_session() {
    let fixture = Fixture::new();
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    let [current, other] = [
        fixture.log_in("anna", PASSWORD).await.unwrap(),
        fixture.log_in("anna", PASSWORD).await.unwrap(),
    ];
    let change = async |old_password: &str, new_password: &str| {
        let change = PasswordChange {
            principal: current.session.principal.clone(),
            current_password: Secret::new(old_password),
            new_password: Secret::new(new_password),
            address: LOOPBACK,
        };
        fixture.people.change_password(change).await
    };
    let new_password = "the next password";
    let wrong = change("wrong", new_password).await;
    assert!(matches!(
        wrong,
        Err(AuthenticationError::Unauthenticated(_))
    ));
    let weak = change(PASSWORD, "short").await;
    assert!(matches!(weak, Err(AuthenticationError::Invalid(_))));
    change(PASSWORD, new_password).await.unwrap();
    assert!(fixture.people.session(current.secret.reveal()).is_ok());
    assert!(fixture.people.session(other.secret.reveal()).is_err());
    assert!(fixture.log_in("anna", PASSWORD).await.is_err());
    assert!(fixture.log_in("anna", new_password).await.is_ok());
}

#[tokio::test]
async fn token_has_intersected_permissions_and_expires() {
    let fixture = Fixture::new();
    fixture
        .put(Kind::User, "anna", &user(r#""operator""#))
        .await
        .unwrap();
    let expires_at = (NOW + Duration::from_mins(1)).rfc3339();
    let spec = format!(r#"{{"user":"anna","roles":["viewer"],"expires_at":"{expires_at}"}}"#);
    let secret = fixture.put(Kind::Token, "deploy", &spec).await.unwrap();
    let secret = secret.expect("a new token returns its secret");
    let repeated = fixture.put(Kind::Token, "deploy", &spec).await.unwrap();
    assert_eq!(repeated, None, "once");
    let token = fixture.people.token(secret.reveal()).unwrap();
    assert_eq!(token.name.as_ref(), "token:deploy");
    let allows = |verb| token.permissions.scope(Area::Devices, verb) != AccessScope::Nothing;
    assert_eq!((allows(May::Read), allows(May::Write)), (true, false));
    let mistyped = secret.reveal().replace("pat_", "pat_x");
    assert!(fixture.people.token(&mistyped).is_err());
    // A new secret invalidates the old one.
    let new_secret = fixture.change(
        Kind::Token,
        "deploy",
        Verb::Merge(r#"{"secret":null}"#.to_owned()),
    );
    let new_secret = new_secret.await.unwrap().expect("told");
    assert!(fixture.people.token(secret.reveal()).is_err());
    assert!(fixture.people.token(new_secret.reveal()).is_ok());
    fixture.advance(Duration::from_mins(1));
    let error = fixture
        .people
        .token(new_secret.reveal())
        .unwrap_err()
        .to_string();
    assert!(error.contains("expired at"), "{error}");
    assert!(fixture.people.revalidate(&token).is_err());
}

#[tokio::test]
async fn only_aws_tokens_sign_and_their_secret_is_encrypted() {
    let fixture = Fixture::new();
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    let (plain, signing) = (r#"{"user":"anna"}"#, r#"{"user":"anna","aws":true}"#);
    let merge = |patch: &str| fixture.change(Kind::Token, "boto", Verb::Merge(patch.to_owned()));
    let signing_secret = || {
        let (principal, secret) = fixture.people.signer("boto")?;
        assert_eq!(principal.name.as_ref(), "token:boto");
        Ok::<_, AuthenticationError>(secret)
    };
    fixture.put(Kind::Token, "boto", plain).await.unwrap();
    assert!(signing_secret().is_err());
    let error = fixture.put(Kind::Token, "boto", signing).await.unwrap_err();
    assert!(error.to_string().contains("only a new secret"));
    let issued = merge(r#"{"aws":true,"secret":null}"#).await.unwrap();
    assert_eq!(signing_secret().ok(), issued);
    let stored = || {
        let catalog = fixture.shelf.catalog.lock();
        let token = catalog.get(Kind::Token, &name("boto")).unwrap();
        token.spec.clone()
    };
    let secret = issued.expect("told");
    assert!(stored().contains("sealed:") && !stored().contains(secret.reveal()));
    assert!(!Kind::Token.redact(&stored()).contains("sealed:"));
    // Reapplying the document changes nothing. A new secret replaces the signing key.
    fixture.put(Kind::Token, "boto", signing).await.unwrap();
    assert_eq!(signing_secret().unwrap(), secret);
    let rotated = merge(r#"{"secret":null}"#).await.unwrap().expect("told");
    assert_eq!(signing_secret().unwrap(), rotated);
    fixture.put(Kind::Token, "boto", plain).await.unwrap();
    assert!(signing_secret().is_err() && !stored().contains("sealed:"));
    assert!(fixture.people.token(rotated.reveal()).is_ok());
}

#[tokio::test]
async fn a_null_signing_key_keeps_the_key_of_an_aws_token() {
    let fixture = Fixture::new();
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    let spec = r#"{"user":"anna","aws":true,"signing_key":null}"#;
    let issued = fixture.put(Kind::Token, "boto", spec).await.unwrap();

    for verb in [
        Verb::Replace(spec.to_owned()),
        Verb::Merge(spec.to_owned()),
        Verb::Merge(r#"{"signing_key":null}"#.to_owned()),
    ] {
        fixture.change(Kind::Token, "boto", verb).await.unwrap();
        assert_eq!(Some(fixture.people.signer("boto").unwrap().1), issued);
    }
}

#[tokio::test]
async fn token_uses_are_batched_and_recorded_hourly() {
    let fixture = Fixture::new();
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    let mut secrets = Vec::new();
    for token in ["build", "deploy", "idle"] {
        let created = fixture.put(Kind::Token, token, r#"{"user":"anna"}"#);
        secrets.push(created.await.unwrap().expect("told"));
    }
    let directory = &fixture.people.directory;
    let mut since = Timestamp::default();
    for minutes in [0, 1, 58, 1, 1] {
        fixture.advance(Duration::from_mins(minutes));
        for secret in &secrets[..2] {
            fixture.people.token(secret.reveal()).unwrap();
        }
        // A user change rebuilds the cached tokens.
        let change = format!(r#"{{"full_name":"{minutes}"}}"#);
        fixture
            .change(Kind::User, "anna", Verb::Merge(change))
            .await
            .unwrap();
        since = token_usage::record_due_uses(fixture.shelf.as_ref(), directory, since)
            .await
            .expect("recorded");
    }
    let uses_at = |minutes: u64| {
        let at = NOW + Duration::from_mins(minutes);
        vec![(name("build"), at), (name("deploy"), at)]
    };
    assert_eq!(*fixture.shelf.uses.lock(), [uses_at(0), uses_at(60)]);
}

#[tokio::test]
async fn local_admin_token_has_more_permissions_than_local_callers() {
    let fixture = Fixture::new();
    let may_write = |principal: &Principal, kind| {
        principal.permissions.scope(Area::Catalog(kind), May::Write) == AccessScope::Everything
    };
    let owner = fixture.people.token(&fixture.key).unwrap();
    let local = fixture.people.local();
    assert_ne!(owner.owner_name(), local.owner_name());
    assert_eq!(
        (may_write(&owner, Kind::User), may_write(&owner, Kind::Site)),
        (true, true)
    );
    assert_eq!(
        (may_write(&local, Kind::User), may_write(&local, Kind::Site)),
        (false, true)
    );
    let other = new_secret(Purpose::Machine);
    assert!(fixture.people.token(&other).is_err());
}

#[tokio::test]
async fn secrets_are_hashed_and_the_same_password_is_a_no_op() {
    let fixture = Fixture::new();
    let stored = || {
        let catalog = fixture.shelf.catalog.lock();
        catalog
            .get(Kind::User, &name("anna"))
            .unwrap()
            .as_ref()
            .clone()
    };
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    let original = stored();
    assert!(!original.spec.contains(PASSWORD) && original.spec.contains("$argon2id$"));
    fixture.put(Kind::User, "anna", &user("")).await.unwrap();
    assert_eq!(stored(), original);
    let imported_hash = umbel_pki::password::hash(b"from another place").unwrap();
    let spec = format!(r#"{{"password":"{imported_hash}"}}"#);
    fixture.put(Kind::User, "anna", &spec).await.unwrap();
    assert!(stored().spec.contains(&imported_hash));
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
        let refused = fixture.put(kind, "anna", spec).await;
        let Err(Refused::Rejected(ChangeError::Invalid(error))) = refused else {
            panic!("{spec}: {refused:?}");
        };
        assert_eq!(error.pointer, pointer);
    }
}

#[tokio::test]
async fn first_user_is_created_once_with_a_private_password_file() {
    use std::os::unix::fs::PermissionsExt as _;

    let fixture = Fixture::new();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("admin-password");
    let first_user = || FirstUser {
        password_file: Some(file.clone()),
    };
    // Two nodes of a cluster start at once.
    let users = || Arc::clone(&fixture.people);
    tokio::join!(
        first_user().create_if_missing(users()),
        first_user().create_if_missing(users())
    );
    let password = std::fs::read_to_string(&file).unwrap();
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let session = fixture.log_in("admin", password.trim()).await.unwrap();
    let permissions = session.session.principal.permissions;
    assert_eq!(permissions, Arc::new(Permissions::all()));
    std::fs::remove_file(&file).unwrap();
    first_user().create_if_missing(users()).await;
    assert!(!file.exists(), "a user already exists");
}

#[tokio::test]
async fn a_lagging_node_reports_the_password_of_its_first_user() {
    let fixture = Fixture::new();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("admin-password");
    let first_user = FirstUser {
        password_file: Some(file.clone()),
    };

    // The first attempt has an unknown outcome, and the second finds that the user exists.
    *fixture.shelf.lag.lock() = 3;
    first_user
        .create_if_missing(Arc::clone(&fixture.people))
        .await;
    // The user cache has read the empty catalog, and reads again after a change.
    fixture.put(Kind::Site, "hq", "{}").await.unwrap();

    let password = std::fs::read_to_string(&file).unwrap();
    fixture.log_in("admin", password.trim()).await.unwrap();
}

#[tokio::test]
async fn each_of_many_tokens_is_found_by_its_secret() {
    let fixture = Fixture::new();
    let mut secrets = Vec::new();
    for n in 0..10 {
        let user = format!("u{n}");
        fixture
            .put(Kind::User, &user, r#"{"roles":["operator"]}"#)
            .await
            .unwrap();
        for token in 0..10 {
            let spec = format!(r#"{{"user":"{user}"}}"#);
            let secret = fixture
                .put(Kind::Token, &format!("t{n}-{token}"), &spec)
                .await
                .unwrap();
            secrets.push(secret.unwrap());
        }
    }

    for secret in secrets {
        assert!(fixture.people.token(secret.reveal()).is_ok());
    }
}

/// A manufacturer CA may be imported before the first node is ready.
#[tokio::test]
async fn new_cluster_imports_the_local_ca_beside_a_manufacturer_ca() {
    let fixture = Fixture::new();
    let manufacturer = umbel_pki::Signer::create("maker", NOW).unwrap();
    let pem = serde_json::json!(manufacturer.certificate().pem);
    let spec = format!(r#"{{"certificate":{pem},"key":"sealed:1","bootstrap":true}}"#);
    let import = Change {
        kind: Kind::Authority,
        name: name("maker"),
        verb: Verb::Create(spec),
        conditions: Conditions::default(),
        caller: "anna".to_owned(),
    };
    fixture.shelf.decide(&import).unwrap();
    let folder = tempfile::tempdir().unwrap();
    umbel_pki::CertificateAuthority::create(folder.path(), "ours", NOW).unwrap();
    let signers = Signers::new(
        Arc::clone(&fixture.shelf) as Arc<dyn Vault>,
        Arc::clone(&fixture.clock) as Arc<dyn Clock>,
        ClientCaStore::default(),
    );
    for _ in 0..2 {
        signers.import_local_ca(&folder.path().join("ca.pem")).await;
    }
    let catalog = fixture.shelf.catalog.lock();
    let resources = catalog.list(Kind::Authority, None);
    let names: Vec<_> = resources.map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["default", "maker"]);
}
