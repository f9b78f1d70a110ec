//! Password hashes with Argon2id. Each call blocks for tens of milliseconds.

use argon2::{
    Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, Version,
    password_hash,
};

/// The prefix of every Argon2id hash.
pub const HASH_PREFIX: &str = "$argon2id$";

/// OWASP's recommendation: 19 MiB, two passes, one lane.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;
/// Cost limits for imported hashes: verification costs whatever the hash specifies.
const MEMORY_KIB_MAX: u32 = 64 * 1024;
const PASSES_MAX: u32 = 10;
const LANES_MAX: u32 = 4;

/// Hashes a password with a random salt. Returns a PHC string.
pub fn hash(password: &[u8]) -> Result<String, password_hash::Error> {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, None)?;
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    Ok(argon2.hash_password(password)?.to_string())
}

/// Checks a password against a PHC string.
pub fn verify(hash: &str, password: &[u8]) -> bool {
    PasswordHash::new(hash)
        .is_ok_and(|parsed| Argon2::default().verify_password(password, &parsed).is_ok())
}

/// Checks that a text is an Argon2id hash within the cost limits.
pub(crate) fn is_acceptable_hash(hash: &str) -> bool {
    let Ok(parsed) = PasswordHash::new(hash) else {
        return false;
    };
    let is_cheap = Params::try_from(&parsed).is_ok_and(|params| {
        params.m_cost() <= MEMORY_KIB_MAX
            && params.t_cost() <= PASSES_MAX
            && params.p_cost() <= LANES_MAX
    });
    is_cheap && parsed.algorithm.as_str() == "argon2id" && parsed.hash.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_salted_and_include_their_cost_parameters() {
        let password_hash = hash(b"secret").unwrap();
        assert_ne!(password_hash, hash(b"secret").unwrap());
        assert!(
            password_hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{password_hash}"
        );
        assert!(is_acceptable_hash(&password_hash));
        assert!(verify(&password_hash, b"secret") && !verify(&password_hash, b"Secret"));
        let expensive = password_hash.replace("m=19456", "m=4194304");
        for invalid in [
            "",
            "secret",
            "$argon2id$",
            &expensive,
            "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ",
        ] {
            assert!(!is_acceptable_hash(invalid), "{invalid}");
        }
    }
}
