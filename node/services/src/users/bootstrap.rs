//! Initial credentials: the first user, access keys for AWS tools, and the local admin token.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rand::RngExt as _;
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

/// Startup waits this long for the first user, so that a ready node has it, and the password appears
/// in the first lines of output.
const FIRST_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes a file with mode 0600, replacing any existing file and its permissions.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let temp_path = path.with_extension("draft");
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {},
    }
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600);
    writeln!(file.open(&temp_path)?, "{text}")?;
    fs::rename(&temp_path, path)
}

/// Generates a new local admin token. Read access to the data directory identifies the node's OS
/// user, who has all permissions.
pub(super) fn create_local_admin_token(data_dir: &Path) -> (String, PathBuf) {
    let key = new_secret(Purpose::Machine);
    let path = data_dir.join(KEY_FILE);
    if let Err(error) = write_private(&path, &key) {
        // A node with a full disk must still serve.
        tracing::warn!(path = %path.display(), %error, "cannot write the machine key for local access");
    }
    (key, path)
}

/// Creates the initial administrator.
pub(super) struct FirstUser {
    /// File that receives the password instead of the log.
    pub password_file: Option<PathBuf>,
}

impl FirstUser {
    /// Creates `admin` unless a user exists, and reports the password once. Only one node succeeds.
    pub(super) async fn create_if_missing(self, users: Arc<UserService>) {
        let mut credentials: Option<(String, String)> = None;
        let mut retries = 0;
        while !users.has_users() {
            if credentials.is_none() {
                let password = new_password();
                let hash = users.passwords.hashes().hash(password.clone().into()).await;
                credentials = hash.ok().map(|hash| (password, hash));
            }
            let Some((password, hash)) = &credentials else {
                sleep(BACKOFF.delay(retries, 0)).await;
                continue;
            };

            match users.make_admin(hash).await {
                Ok(()) => return self.report_password(password),
                // An earlier attempt may have created the user. The local catalog shows that later.
                Err(Refused::Rejected(ChangeError::Exists(..))) if users.has_users() => break,
                Err(error) => tracing::debug!(refused = %error, "there is no first user yet"),
            }
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }

        if let Some((password, hash)) = &credentials
            && users.is_admin_hash(hash)
        {
            self.report_password(password);
        }
    }

    fn report_password(&self, password: &str) {
        let Some(path) = &self.password_file else {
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
        let mut attempted_secrets = Vec::new();
        let mut retries = 0;
        while let Err(error) = self.make_aws_token(&mut attempted_secrets).await {
            if matches!(error, Refused::Rejected(_)) {
                break;
            }
            tracing::debug!(refused = %error, "there are no keys for tools of AWS yet");
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }

        if attempted_secrets.is_empty() {
            return;
        }

        // The response to an earlier attempt may have been lost, and this node may not have its token yet.
        let revision = loop {
            match self.catalog.catch_up().await {
                Ok(revision) => break revision,
                Err(_) => sleep(BACKOFF.delay(retries, 0)).await,
            }
            retries += 1;
        };
        self.directory.wait_for_revision(revision).await;
        let Ok((_, secret)) = self.signer_of(AWS_TOKEN) else {
            return;
        };
        if attempted_secrets
            .iter()
            .any(|attempted| attempted.reveal() == secret.reveal())
        {
            let text = format!(
                "[default]\naws_access_key_id = {AWS_TOKEN}\naws_secret_access_key = {}",
                secret.reveal()
            );
            if let Err(error) = write_private(path, &text) {
                tracing::error!(path = %path.display(), %error, "cannot write the AWS credentials file: create new keys with `umbel token create NAME --aws`");
            }
        }
    }

    /// Adds the secret to `attempted_secrets` if the token was created or the outcome is unknown.
    async fn make_aws_token(&self, attempted_secrets: &mut Vec<Secret>) -> Result<(), Refused> {
        let Some(vault) = &self.vault else {
            return Ok(());
        };

        let spec = format!(r#"{{"user":"{ADMIN}","aws":true}}"#);
        let change = local_change(Kind::Token, AWS_TOKEN, Verb::Create(spec));
        let prepared = prepare_change(
            &self.passwords,
            self.catalog.as_ref(),
            self.clock.wall(),
            change,
        )
        .await?;
        let prepared = with_signing_key(vault.as_ref(), prepared).await?;

        let outcome = self.change(prepared.change).await.map(drop);
        if matches!(outcome, Ok(()) | Err(Refused::Unknown)) {
            attempted_secrets.extend(prepared.secret);
        }
        outcome
    }

    /// Returns `true` if `hash` is the first user's password hash.
    fn is_admin_hash(&self, hash: &str) -> bool {
        let mut is_admin = false;
        self.catalog.read(&mut |catalog| {
            let mut users = catalog.list(Kind::User, None);
            is_admin = users
                .any(|(_, user)| User::from_resource(user).password_hash.as_deref() == Some(hash));
        });
        is_admin
    }

    async fn make_admin(&self, hash: &str) -> Result<(), Refused> {
        let spec = format!(r#"{{"password":"{hash}","roles":["admin"]}}"#);
        let change = local_change(Kind::User, ADMIN, Verb::CreateFirst(spec));
        self.change(change).await.map(drop)
    }
}

fn local_change(kind: Kind, name: &str, verb: Verb) -> Change {
    Change {
        kind,
        name: Name::parse(name).expect("built-in names are valid"),
        verb,
        conditions: Conditions::default(),
        caller: LOCAL_PRINCIPAL.to_owned(),
    }
}

fn new_password() -> String {
    let mut rng = rand::rng();
    let mut random_letter = || {
        let index = rng.random_range(0..PASSWORD_ALPHABET.len());
        char::from(PASSWORD_ALPHABET.get(index).copied().unwrap_or(b'x'))
    };
    let groups: Vec<String> = (0..PASSWORD_GROUPS)
        .map(|_| (0..5).map(|_| random_letter()).collect())
        .collect();
    groups.join("-")
}

/// Initializes a new cluster: imports this machine's CA if its key is next to its certificate, and
/// creates the first user. A cluster with users is not new.
pub async fn bootstrap(
    settings: &UserSettings,
    users: &Arc<UserService>,
    signers: &Arc<Signers>,
    starts_alone: bool,
) -> AbortOnDropHandle<()> {
    let first_user = FirstUser {
        password_file: settings.admin_password_file.clone(),
    };
    let credentials_file = settings.aws_credentials_file.clone();
    let ca_file = settings.ca_file.clone();
    let users = Arc::clone(users);
    let signers = Arc::clone(signers);

    let mut task =
        AbortOnDropHandle::new(tokio::spawn(critical("first_administrator", async move {
            if let Some(ca_file) = ca_file
                && !users.has_users()
            {
                signers.import_local_ca(&ca_file).await;
            }
            first_user.create_if_missing(Arc::clone(&users)).await;
            if let Some(file) = credentials_file.filter(|file| !file.exists()) {
                users.write_aws_credentials(&file).await;
            }
        })));

    if starts_alone && timeout(FIRST_USER_TIMEOUT, &mut task).await.is_err() {
        tracing::debug!("there is no first user yet");
    }
    task
}
