//! Which passwords are good enough. Length is what makes guessing hard; rules about digits and signs make people write
//! passwords down.

use thiserror::Error;

/// Fewest characters.
pub const CHARACTERS_MIN: usize = 12;
/// Most bytes: a hash takes longer for a longer one.
pub const BYTES_MAX: usize = 1024;

/// Why a password is not good enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Weak {
    /// Too few characters.
    #[error("a password must have at least {CHARACTERS_MIN} characters")]
    Short,
    /// Too many bytes.
    #[error("a password can have at most {BYTES_MAX} bytes")]
    Long,
    /// The same character, again and again.
    #[error("a password must not be one character repeated")]
    Repeated,
    /// What everybody tries first.
    #[error("a password must not be the user name")]
    Name,
}

/// Judges a new password of somebody.
pub fn check(name: &str, password: &str) -> Result<(), Weak> {
    if password.len() > BYTES_MAX {
        return Err(Weak::Long);
    }
    if password.chars().count() < CHARACTERS_MIN {
        return Err(Weak::Short);
    }
    let mut characters = password.chars();
    let first = characters.next();
    if characters.all(|one| Some(one) == first) {
        return Err(Weak::Repeated);
    }
    let (password, name) = (password.to_lowercase(), name.to_lowercase());
    // `anna-anna-anna` is no better than `anna`.
    let rest = password.replace(&name, "");
    if !name.is_empty() && !rest.chars().any(char::is_alphanumeric) {
        return Err(Weak::Name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_long_and_neither_a_name_nor_one_character() {
        for (name, password, expected) in [
            ("anna", "correct horse", Ok(())),
            ("anna", "пароль-пароль", Ok(())),
            ("anna", "eleven char", Err(Weak::Short)),
            ("anna", "aaaaaaaaaaaa", Err(Weak::Repeated)),
            ("anna.schmidt", "Anna.Schmidt", Err(Weak::Name)),
            ("anna", "anna-ANNA-anna!", Err(Weak::Name)),
            ("anna", "anna-and-the-king", Ok(())),
        ] {
            assert_eq!(check(name, password), expected, "{password}");
        }
        assert_eq!(check("anna", &"ab".repeat(512)), Ok(()));
        assert_eq!(check("anna", &"ab".repeat(513)), Err(Weak::Long));
    }
}
