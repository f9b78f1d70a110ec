//! The `umbel-edge` program.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(umbel_edge::cli::run(std::env::args_os()))
}
