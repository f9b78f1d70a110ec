//! Checks of passwords, at whichever door they are shown: each wrong one makes the next guess wait longer.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use umbel_core::{
    time::Tick,
    users::{Delays, Guesser},
};

use super::password_hashes::{Busy, Hashes};

/// Why a password was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordError {
    /// Unknown user or wrong password; which one is not said, and takes the same time.
    Wrong,
    /// Too many checks are waiting.
    Busy,
    /// Too many wrong ones came for this account from this address: it was not looked at.
    TooSoon(Duration),
}

impl From<Busy> for PasswordError {
    fn from(_: Busy) -> Self {
        Self::Busy
    }
}

/// The one place where a node checks passwords and makes hashes of new ones.
#[derive(Debug)]
pub struct PasswordChecks {
    hashes: Hashes,
    delays: Mutex<Delays>,
    started: Instant,
}

impl PasswordChecks {
    /// Nobody guessed yet.
    pub fn new() -> Result<Self, argon2::password_hash::Error> {
        Ok(Self {
            hashes: Hashes::new()?,
            delays: Mutex::default(),
            started: Instant::now(),
        })
    }

    /// Checks a password against the hash of an account, if there is such an account. The answer to a wrong one comes the
    /// later the more of them there were.
    pub async fn check(
        &self,
        account: &str,
        hash: Option<&str>,
        password: Vec<u8>,
        from: IpAddr,
    ) -> Result<(), PasswordError> {
        let guesser = Guesser::new(account, from);
        self.in_time(&guesser)?;
        // Others may have been found wrong while this one waited for its turn.
        let right = self
            .hashes
            .verify(hash, password, || self.in_time(&guesser));
        if right.await? {
            self.delays.lock().right(&guesser);
            return Ok(());
        }
        let delay = self.delays.lock().wrong(guesser, self.now());
        tokio::time::sleep(delay).await;
        Err(PasswordError::Wrong)
    }

    /// Makes hashes of new passwords.
    pub(crate) fn hashes(&self) -> &Hashes {
        &self.hashes
    }

    fn now(&self) -> Tick {
        Tick::from_millis(0) + self.started.elapsed()
    }

    fn in_time(&self, guesser: &Guesser) -> Result<(), PasswordError> {
        let left = self.delays.lock().left(guesser, self.now());
        if left.is_zero() {
            return Ok(());
        }
        Err(PasswordError::TooSoon(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use umbel_pki::password::hash;

    #[tokio::test]
    async fn a_guesser_is_slowed_and_the_right_user_comes_in_from_elsewhere() {
        let (checks, right) = (PasswordChecks::new().unwrap(), hash(b"secret").unwrap());
        let guesser = IpAddr::from([10, 0, 0, 1]);
        let check = async |password: &[u8], from| {
            let shown = password.to_vec();
            checks.check("app", Some(&right), shown, from).await
        };
        for _ in 0..4 {
            let judged = check(b"wrong", guesser).await;
            assert_eq!(judged, Err(PasswordError::Wrong));
        }
        // The next answer is held back, and nothing is judged meanwhile.
        let (held, refused) = tokio::join!(check(b"wrong", guesser), async {
            let key = Guesser::new("app", guesser);
            while checks.delays.lock().left(&key, checks.now()).is_zero() {
                tokio::task::yield_now().await;
            }
            let refused = check(b"wrong", guesser).await;
            let elsewhere = IpAddr::from([10, 0, 0, 2]);
            assert_eq!(check(b"secret", elsewhere).await, Ok(()));
            refused
        });
        assert_eq!(held, Err(PasswordError::Wrong));
        assert!(matches!(refused, Err(PasswordError::TooSoon(_))));
        let right = check(b"secret", guesser).await;
        assert_eq!(right, Ok(()), "nobody is locked out for ever");
    }
}
