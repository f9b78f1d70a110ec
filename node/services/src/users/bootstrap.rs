//! The way in for whoever has none: a first user, keys for tools of AWS, and the machine's own key.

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
    catalog::{Change, Conditions, Kind, Rejected, Verb},
    ids::Name,
    users::{User, secret::Purpose},
};

use super::{
    LOCAL, UserService, aws_keys::with_signing_key, gatekeeper::Secret, new_secret,
    prepare::prepared, settings::UserSettings,
};
use crate::{catalog::Refused, certificates::Signers};

/// The file with the machine's own key, in the data folder.
pub(super) const KEY_FILE: &str = "local-admin-token";
/// The first user.
pub(super) const ADMIN: &str = "admin";
/// The token that signs for tools of AWS.
const AWS_TOKEN: &str = "aws";
/// Letters and digits that nobody takes for another.
const LETTERS: &[u8] = b"abcdefghjkmnpqrstuvwxyz23456789";
/// Groups of five: 99 bits.
const GROUPS: usize = 4;
/// Between two tries: the cluster may have no majority yet.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    max: Duration::from_secs(10),
    jitter: Jitter::None,
};

/// How long a start waits for the first user: whoever tries a node out reads the password among the first lines.
const FOUND_WITHIN: Duration = Duration::from_secs(3);

/// Writes a file that nobody but its owner reads, in the place of one that may have been open to others.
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

/// Makes a new key of this machine: whoever reads the data folder is the user who runs the node, and may do everything.
pub(super) fn new_key(data: &Path) -> (String, PathBuf) {
    let (key, path) = (new_secret(Purpose::Machine), data.join(KEY_FILE));
    if let Err(error) = write_private(&path, &key) {
        // A node whose disk is full serves all the same.
        tracing::warn!(path = %path.display(), %error, "cannot write the machine key for local access");
    }
    (key, path)
}

/// A user who is made if there is none.
pub(super) struct FirstUser {
    /// Where the password is written, instead of into the log.
    pub file: Option<PathBuf>,
}

impl FirstUser {
    /// Makes `admin`, unless the cluster has a user already, and tells the password once. Of several nodes one does it.
    pub(super) async fn found(self, people: Arc<UserService>) {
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
                Ok(()) => return self.tell(password),
                // The answer to an earlier try may have been lost.
                Err(Refused::Rejected(Rejected::Exists(..))) if people.is_admin(hash) => {
                    return self.tell(password);
                },
                Err(Refused::Rejected(Rejected::Exists(..))) => return,
                Err(refused) => tracing::debug!(%refused, "there is no first user yet"),
            }
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }
        if let Some((password, hash)) = &made
            && people.is_admin(hash)
        {
            self.tell(password);
        }
    }

    fn tell(&self, password: &str) {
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
    /// Gives the first user a token that signs, and writes it down as tools of AWS read keys. Of several nodes one does it.
    pub(crate) async fn write_aws_credentials(&self, path: &Path) {
        let (mut tried, mut retries) = (Vec::new(), 0);
        while let Err(refused) = self.make_aws_token(&mut tried).await {
            if let Refused::Rejected(why) = &refused
                && !matches!(why, Rejected::TooOld { .. })
            {
                break;
            }
            tracing::debug!(%refused, "there are no keys for tools of AWS yet");
            sleep(BACKOFF.delay(retries, 0)).await;
            retries += 1;
        }
        // The answer to an earlier try may have been lost.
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

    /// Notes in `tried` the secret of a token that was made, or may have been.
    async fn make_aws_token(&self, tried: &mut Vec<Secret>) -> Result<(), Refused> {
        let Some(vault) = &self.vault else {
            return Ok(());
        };
        let spec = format!(r#"{{"user":"{ADMIN}","aws":true}}"#);
        let change = by_this_machine(Kind::Token, AWS_TOKEN, Verb::Create(spec));
        let made = prepared(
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

    /// Whether this is the hash of the first user's password.
    fn is_admin(&self, hash: &str) -> bool {
        let mut is_admin = false;
        self.records.read(&mut |catalog| {
            let mut users = catalog.list(Kind::User, None);
            is_admin = users.any(|(_, user)| User::of(user).password.as_deref() == Some(hash));
        });
        is_admin
    }

    async fn make_admin(&self, hash: &str) -> Result<(), Refused> {
        let spec = format!(r#"{{"password":"{hash}","roles":["admin"]}}"#);
        let change = by_this_machine(Kind::User, ADMIN, Verb::Found(spec));
        self.change(change).await.map(drop)
    }
}

fn by_this_machine(kind: Kind, name: &str, verb: Verb) -> Change {
    Change {
        kind,
        name: Name::parse(name).expect("our own name is one"),
        verb,
        conditions: Conditions::default(),
        by: LOCAL.to_owned(),
    }
}

fn new_password() -> String {
    let mut random = rand::rng();
    let mut letter = || {
        let at = random.random_range(0..LETTERS.len());
        char::from(LETTERS.get(at).copied().unwrap_or(b'x'))
    };
    let groups: Vec<String> = (0..GROUPS)
        .map(|_| (0..5).map(|_| letter()).collect())
        .collect();
    groups.join("-")
}

/// Gives a new cluster what it needs: the authority of this machine, if its key lies beside its certificate, and a first
/// user. A cluster that has users is not new.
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
    let mut found = AbortOnDropHandle::new(tokio::spawn(async move {
        if let Some(ca) = ca
            && !people.has_users()
        {
            signers.take_over(&ca).await;
        }
        first.found(Arc::clone(&people)).await;
        if let Some(file) = credentials.filter(|file| !file.exists()) {
            people.write_aws_credentials(&file).await;
        }
    }));
    if is_standalone && timeout(FOUND_WITHIN, &mut found).await.is_err() {
        tracing::debug!("there is no first user yet");
    }
    found
}
