//! Rules about people and what proves who they are.
//!
//! Whether a password is good enough ([`password`]), what a secret of a program looks like ([`secret`]), and how long somebody
//! waits who guesses ([`Delays`]). Chance and time are arguments; hashes are computed elsewhere.

mod delay;
pub mod password;
pub mod secret;
pub(crate) mod session;
pub(crate) mod token;
pub(crate) mod user;

pub use delay::{Delays, Guesser};
pub use session::{IDLE_MAX, LIFE_MAX, SIGNED_ON_MAX, Session};
pub use token::Token;
pub use user::User;
