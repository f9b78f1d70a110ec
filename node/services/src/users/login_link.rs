//! Login links: a user name and an expiry time, signed with the local admin token.
//!
//! Creating a link requires that token, which already has all permissions. The token changes at
//! each start, so used links need to be tracked only in memory.

use std::{collections::BTreeMap, fs, io, path::Path, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::hmac;
use umbel_core::{ids::Name, time::Timestamp};

use super::{
    UserService,
    bootstrap::{ADMIN, KEY_FILE},
    directory::{Digest, hash_secret},
    gatekeeper::{AuthenticationError, LinkLogin, NewSession},
};

const LINK_TTL: Duration = Duration::from_hours(1);
/// Separates the parts of a code. Not allowed in names.
const SEPARATOR: char = '~';

/// The code of a link for the first user, on the node that runs in this data folder.
pub fn login_code(data_dir: &Path, now: Timestamp) -> io::Result<String> {
    let key = fs::read_to_string(data_dir.join(KEY_FILE))?;
    Ok(sign(&hash_secret(key.trim()), ADMIN, now + LINK_TTL))
}

fn sign(key: &Digest, user: &str, expires_at: Timestamp) -> String {
    let claim = format!("{user}{SEPARATOR}{}", expires_at.millis());
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), claim.as_bytes());
    format!("{claim}{SEPARATOR}{}", URL_SAFE_NO_PAD.encode(tag))
}

/// Verifies the signature and returns the user and the expiry time.
fn verify(key: &Digest, code: &str) -> Option<(Name, Timestamp)> {
    let (claim, tag) = code.rsplit_once(SEPARATOR)?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;
    hmac::verify(&key, claim.as_bytes(), &tag).ok()?;
    let (user, expires_at) = claim.split_once(SEPARATOR)?;
    let expires_at = Timestamp::from_millis(expires_at.parse().ok()?);
    Some((Name::parse(user).ok()?, expires_at))
}

/// Redeemed links that have not expired yet.
#[derive(Default)]
pub(super) struct UsedLinks(Mutex<BTreeMap<Timestamp, Vec<Name>>>);

impl UsedLinks {
    /// Consumes a single-use code and returns its user.
    fn redeem(&self, key: &Digest, code: &str, now: Timestamp) -> Result<Name, &'static str> {
        let (user, expires_at) = verify(key, code).ok_or(
            "this link is truncated, or comes from another node or from an earlier start of this one",
        )?;
        if expires_at <= now {
            return Err("this link is more than an hour old");
        }

        let mut redeemed = self.0.lock();
        redeemed.retain(|expires_at, _| *expires_at > now);
        let users = redeemed.entry(expires_at).or_default();
        if users.contains(&user) {
            return Err("this link was used already");
        }
        users.push(user.clone());
        Ok(user)
    }
}

impl UserService {
    pub(super) async fn redeem_login_link(
        &self,
        login: LinkLogin,
    ) -> Result<NewSession, AuthenticationError> {
        let unauthenticated = |reason| {
            AuthenticationError::Unauthenticated(format!("{reason}: log in with a password").into())
        };
        let code = login.code.reveal();

        // Check before consuming the link: a new cluster may not have its first user yet.
        if let Some((user, _)) = verify(&self.machine_key_hash, code) {
            let latest_revision = self.catalog.catch_up().await?;
            self.directory.wait_for_revision(latest_revision).await;
            let snapshot = self.directory.snapshot();
            let cached_user = snapshot.users.get(&user);
            if cached_user.is_none_or(|cached_user| cached_user.password_hash.is_none()) {
                return Err(unauthenticated("the user of this link cannot log in"));
            }
        }

        let user = self
            .used_links
            .redeem(&self.machine_key_hash, code, self.clock.wall());
        self.open_session(
            user.map_err(unauthenticated)?,
            login.address,
            login.user_agent.as_deref(),
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_single_use_expires_and_rejects_tampering() {
        let (key, used_links) = (hash_secret("the key"), UsedLinks::default());
        let (now, expires_at) = (Timestamp::from_millis(1000), Timestamp::from_millis(2000));
        let code = sign(&key, "anna", expires_at);
        for wrong in [
            code.replace("anna", "admin"),
            code.replace("~2000~", "~9000~"),
            sign(&hash_secret("another key"), "anna", expires_at),
            String::new(),
        ] {
            assert!(used_links.redeem(&key, &wrong, now).is_err(), "{wrong}");
        }
        assert!(used_links.redeem(&key, &code, expires_at).is_err());
        assert_eq!(
            used_links.redeem(&key, &code, now).unwrap().as_str(),
            "anna"
        );
        let second_use = used_links.redeem(&key, &code, now);
        assert_eq!(second_use, Err("this link was used already"));
    }
}
