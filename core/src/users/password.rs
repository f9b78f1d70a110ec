//! Password policy. It relies on length, because composition rules make users write passwords down.

use thiserror::Error;

pub const CHARACTERS_MIN: usize = 12;
/// Bounds the hashing time.
pub const BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WeakPasswordError {
    #[error("a password must have at least {CHARACTERS_MIN} characters")]
    Short,
    #[error("a password can have at most {BYTES_MAX} bytes")]
    Long,
    #[error("a password must not be one character repeated")]
    Repeated,
    #[error("a password must not be the user name")]
    Name,
}

/// Validates a user's new password.
pub fn check(name: &str, password: &str) -> Result<(), WeakPasswordError> {
    if password.len() > BYTES_MAX {
        return Err(WeakPasswordError::Long);
    }
    if password.chars().count() < CHARACTERS_MIN {
        return Err(WeakPasswordError::Short);
    }

    let mut characters = password.chars();
    let first = characters.next();
    if characters.all(|character| Some(character) == first) {
        return Err(WeakPasswordError::Repeated);
    }

    let password = password.to_lowercase();
    let name = name.to_lowercase();
    // `anna-anna-anna` is no better than `anna`.
    let without_name = password.replace(&name, "");
    if !name.is_empty() && !without_name.chars().any(char::is_alphanumeric) {
        return Err(WeakPasswordError::Name);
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
            ("anna", "eleven char", Err(WeakPasswordError::Short)),
            ("anna", "aaaaaaaaaaaa", Err(WeakPasswordError::Repeated)),
            ("anna.schmidt", "Anna.Schmidt", Err(WeakPasswordError::Name)),
            ("anna", "anna-ANNA-anna!", Err(WeakPasswordError::Name)),
            ("anna", "anna-and-the-king", Ok(())),
        ] {
            assert_eq!(check(name, password), expected, "{password}");
        }
        assert_eq!(check("anna", &"ab".repeat(512)), Ok(()));
        assert_eq!(
            check("anna", &"ab".repeat(513)),
            Err(WeakPasswordError::Long)
        );
    }
}
