//! RSA key generation. `ring` can sign with RSA keys but cannot generate them.

use rcgen::KeyPair;
use ring::rand::{SecureRandom as _, SystemRandom};
use rsa::{PrivateKey, pkcs8::EncodePrivateKey as _, rand_core};
use thiserror::Error;

/// The minimum that listeners and third-party CAs accept. Longer keys cost a small device seconds
/// per handshake.
const BITS: usize = 2048;

/// Generates a key. Takes much of a second of CPU time, and sometimes several.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    let key = PrivateKey::new(&mut SystemRng(SystemRandom::new()), BITS);
    let key = key.map_err(|_error| rcgen::Error::KeyGenerationUnavailable)?;
    let der = key.to_pkcs8_der();
    let der = der.map_err(|_error| rcgen::Error::KeyGenerationUnavailable)?;
    KeyPair::try_from(der.as_bytes())
}

/// Adapts the system's random number generator to `rand_core`.
struct SystemRng(SystemRandom);

#[derive(Debug, Error)]
#[error("cannot get random numbers from the operating system")]
struct SystemRngError;

impl rand_core::TryRng for SystemRng {
    type Error = SystemRngError;

    fn try_next_u32(&mut self) -> Result<u32, SystemRngError> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u32::from_ne_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, SystemRngError> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u64::from_ne_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), SystemRngError> {
        self.0.fill(bytes).map_err(|_unspecified| SystemRngError)
    }
}

impl rand_core::TryCryptoRng for SystemRng {}
