//! The command-line client: `umbel ctl`, `umbel ca`, `umbel device`, `umbel user` and `umbel token`.
//!
//! Commands reach a node only through its HTTP API. This crate depends on no server crate, so a change to the server does not
//! recompile it. The `umbel` program also uses its terminal and file helpers.

use std::process::ExitCode;

use futures_util::future::LocalBoxFuture;

mod clock;
pub mod commands;
pub mod help;
pub mod output;
pub mod ownership;
pub mod password;
pub mod progress;
pub mod terminal;
pub mod text_file;

/// A running command. Boxed, because an `async fn` is compiled again in each crate that polls it.
pub type Exit<'a> = LocalBoxFuture<'a, ExitCode>;
