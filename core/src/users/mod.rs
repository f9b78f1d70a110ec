//! Rules for user credentials: password strength ([`password`]), the token format ([`secret`]) and
//! login throttling ([`LoginThrottle`]).
//!
//! Randomness and time are arguments. Hashing happens elsewhere.

mod delay;
pub mod password;
pub mod secret;
pub(crate) mod session;
pub(crate) mod token;
pub(crate) mod user;

pub use delay::{LoginKey, LoginThrottle};
pub use session::{SESSION_IDLE_TIMEOUT, SESSION_LIFETIME_MAX, SSO_SESSION_LIFETIME_MAX, Session};
pub use token::Token;
pub use user::User;
