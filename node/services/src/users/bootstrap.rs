//! Initial credentials: the first user, access keys for AWS tools, and the local admin token.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rand::Rng as _;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use umbel_core::{
    backoff::{Backoff, Jitter},
    catalog::{Change, ChangeError, Conditions, Kind, Verb},
    ids::Name,
    supervision::critical,
    users::{User, secret::Purpose},
};

use super::{
    LOCAL_PRINCIPAL, UserService, aws_keys::with_signing_key, gatekeeper::Secret, new_secret,
    prepare::prepare_change, settings::UserSettings,
};
use crate::{catalog::Refused, certificates::Signers};

/// Name of the local admin token's file in the data directory.
pub(super) const KEY_FILE: &str = "local-admin-token";
/// The first user.
pub(super) const ADMIN: &str = "admin";
/// Name of the token that signs requests of AWS tools.
const AWS_TOKEN: &str = "aws";
/// Excludes characters that look alike.
const PASSWORD_ALPHABET: &[u8] = b"abcdefghjkmnpqrstuvwxyz23456789";
/// Number of five-character groups in a generated password, for 99 bits of entropy.
const PASSWORD_GROUPS: usize = 4;
/// Initial retry delay. The cluster may have no quorum yet.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    max: Duration::from_secs(10),
    jitter: Jitter::None,
};

/// Startup waits this long for the first user, so that the password appears in the first lines of
/// output.
const FIRST_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes a file with mode 0600, replacing any existing file and its permissions.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let draft = path.with_extension("draft");
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {},
    }
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600);
    writeln!(file.open(&draft)?, "{text}")?;
    fs::rename(&draft, path)
}

/// Generates a new local admin token. Read access to the data directory identifies the node's OS
/// user, who has all permissions.
pub(super) fn create_local_admin_token(data: &Path) -> (String, PathBuf) {
    let (key, path) = (new_secret(Purpose::Machine), data.join(KEY_FILE));
    if let Err(error) = write_private(&path, &key) {
        // A node with a full disk must still serve.
        tracing::warn!(path = %path.display(), %error, "cannot write the machine key for local access");
    }
    (key, path)
}

/// Creates the initial administrator.
pub(super) struct FirstUser {
    /// File that receives the password instead of the log.
    pub file: Option<PathBuf>,
}

impl FirstUser {
    /// Creates `admin` unless a user exists, and reports the password once. Only one node succeeds.
    pub(super) async fn create_if_missing(self, people: Arc<UserService>) {
        let mut made: Option<(String, String)> = None;
        let mut retries = 0;
        while !people.has_users() {
            if made.is_none() {
                let password = new_password();
                let hash = people.checks.hashes().hash(password.clone().into()).await;
                made = hash.ok().map(|hash| (password, hash));
            }
            let Some((password, hash)) = &made else {
                sleep(BACKOFF.delay(retries, 0)).await;
                continue;
            };
            match people.make_admin(hash).await {
                Ok(()) => return self.report_password(password),
                // The response to an earlier attempt may have been lost.
                Err(Refused::Rejected(ChangeError::Exists(..))) if people.is_admin_hash(hash) => {
                    return self.report_password(password);
                },
                Err(Refused::Rejected(ChangeError::Exists(..))) => return,
                Err(refused) => tracing::debug!(%refused, "there is no first user yet"),
            }
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }
        if let Some((password, hash)) = &made
            && people.is_admin_hash(hash)
        {
            self.report_password(password);
        }
    }

    fn report_password(&self, password: &str) {
        let Some(path) = &self.file else {
            tracing::warn!(
                user = ADMIN,
                password,
                "created the first user; the password is logged only once"
            );
            return;
        };
        match write_private(path, password) {
            Ok(()) => tracing::info!(
                user = ADMIN,
                password_file = %path.display(),
                "created the first user"
            ),
            Err(error) => tracing::error!(
                path = %path.display(),
                %error,
                "cannot write the password file of the first user: set a new password with `umbel user password admin`"
            ),
        }
    }
}

impl UserService {
    /// Creates a signing token for the first user and writes an AWS credentials file. Only one node
    /// succeeds.
    pub(crate) async fn write_aws_credentials(&self, path: &Path) {
        let (mut tried, mut retries) = (Vec::new(), 0);
        while let Err(refused) = self.make_aws_token(&mut tried).await {
            if let Refused::Rejected(why) = &refused
                && !matches!(why, ChangeError::TooOld { .. })
            {
                break;
            }
            tracing::debug!(%refused, "there are no keys for tools of AWS yet");
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }
        // The response to an earlier attempt may have been lost.
        let Ok((_, secret)) = self.signer_of(AWS_TOKEN) else {
            return;
        };
        if tried.iter().any(|ours| ours.reveal() == secret.reveal()) {
            let text = format!(
                "[default]\naws_access_key_id = {AWS_TOKEN}\naws_secret_access_key = {}",
                secret.reveal()
            );
            if let Err(error) = write_private(path, &text) {
                tracing::error!(path = %path.display(), %error, "cannot write the AWS credentials file: create new keys with `umbel token create NAME --aws`");
            }
        }
    }

    /// Adds the secret to `tried` if the token was created or the outcome is unknown.
    async fn make_aws_token(&self, tried: &mut Vec<Secret>) -> Result<(), Refused> {
        let Some(vault) = &self.vault else {
            return Ok(());
        };
        let spec = format!(r#"{{"user":"{ADMIN}","aws":true}}"#);
        let change = local_change(Kind::Token, AWS_TOKEN, Verb::Create(spec));
        let made = prepare_change(
            &self.checks,
            self.records.as_ref(),
            self.clock.wall(),
            change,
        )
        .await?;
        let made = with_signing_key(vault.as_ref(), made).await?;
        let outcome = self.change(made.change).await.map(drop);
        if matches!(outcome, Ok(()) | Err(Refused::Unknown)) {
            tried.extend(made.secret);
        }
        outcome
    }

    /// Returns `true` if `hash` is the first user's password hash.
    fn is_admin_hash(&self, hash: &str) -> bool {
        let mut is_admin = false;
        self.records.read(&mut |catalog| {
            let mut users = catalog.list(Kind::User, None);
            is_admin =
                users.any(|(_, user)| User::from_resource(user).password.as_deref() == Some(hash));
        });
        is_admin
    }

    async fn make_admin(&self, hash: &str) -> Result<(), Refused> {
        let spec = format!(r#"{{"password":"{hash}","roles":["admin"]}}"#);
        let change = local_change(Kind::User, ADMIN, Verb::Found(spec));
        self.change(change).await.map(drop)
    }
}

fn local_change(kind: Kind, name: &str, verb: Verb) -> Change {
    Change {
        kind,
        name: Name::parse(name).expect("built-in names are valid"),
        verb,
        conditions: Conditions::default(),
        by: LOCAL_PRINCIPAL.to_owned(),
    }
}

fn new_password() -> String {
    let mut random = rand::rng();
    let mut letter = || {
        let at = random.random_range(0..PASSWORD_ALPHABET.len());
        char::from(PASSWORD_ALPHABET.get(at).copied().unwrap_or(b'x'))
    };
    let groups: Vec<String> = (0..PASSWORD_GROUPS)
        .map(|_| (0..5).map(|_| letter()).collect())
        .collect();
    groups.join("-")
}

/// Initializes a new cluster: imports this machine's CA if its key is next to its certificate, and
/// creates the first user. A cluster with users is not new.
pub async fn bootstrap(
    settings: &UserSettings,
    people: &Arc<UserService>,
    signers: &Arc<Signers>,
    is_standalone: bool,
) -> AbortOnDropHandle<()> {
    let first = FirstUser {
        file: settings.admin_password_file.clone(),
    };
    let credentials = settings.aws_credentials_file.clone();
    let ca = settings.ca_file.clone();
    let (people, signers) = (Arc::clone(people), Arc::clone(signers));
    let mut found =
        AbortOnDropHandle::new(tokio::spawn(critical("first_administrator", async move {
            if let Some(ca) = ca
                && !people.has_users()
            {
                signers.import_local_ca(&ca).await;
            }
            first.create_if_missing(Arc::clone(&people)).await;
            if let Some(file) = credentials.filter(|file| !file.exists()) {
                people.write_aws_credentials(&file).await;
            }
        })));
    if is_standalone && timeout(FIRST_USER_TIMEOUT, &mut found).await.is_err() {
        tracing::debug!("there is no first user yet");
    }
    found
}
