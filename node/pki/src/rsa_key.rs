//! RSA keys, which `ring` signs with and cannot make.

use rcgen::KeyPair;
use ring::rand::{SecureRandom as _, SystemRandom};
use rsa::{PrivateKey, pkcs8::EncodePrivateKey as _, rand_core};
use thiserror::Error;

/// What listeners and authorities of others take at least; longer ones cost a small device seconds in each handshake.
const BITS: usize = 2048;

/// A new key. It takes a processor a good part of a second, and sometimes several.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    let made = PrivateKey::new(&mut Chance(SystemRandom::new()), BITS);
    let made = made.map_err(|_no_chance| rcgen::Error::KeyGenerationUnavailable)?;
    let der = made.to_pkcs8_der();
    let der = der.map_err(|_odd| rcgen::Error::KeyGenerationUnavailable)?;
    KeyPair::try_from(der.as_bytes())
}

/// The chance of the system, as the library wants it.
struct Chance(SystemRandom);

/// The system gives none.
#[derive(Debug, Error)]
#[error("cannot get random numbers from the operating system")]
struct NoChance;

impl rand_core::TryRng for Chance {
    type Error = NoChance;

    fn try_next_u32(&mut self) -> Result<u32, NoChance> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u32::from_ne_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, NoChance> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), NoChance> {
        self.0.fill(bytes).map_err(|_unspecified| NoChance)
    }
}

impl rand_core::TryCryptoRng for Chance {}
