//! The console login hint that `umbel dev` prints.

use std::{net::SocketAddr, path::Path};

use umbel_actors::ports::Clock;
use umbel_services::users::login_code;

use super::{Files, PASSWORD_FILE};
use crate::clock::SystemClock;

/// Renders the console's address and a one-time login link. Uses the plain HTTP listener, because
/// browsers trust `localhost` but not the development CA. `config_file` is that node's configuration
/// file.
pub fn login_hint(files: &Files, config_file: &Path, http: SocketAddr) -> String {
    let address = format!("http://localhost:{}", http.port());
    let code = login_code(
        &config_file.with_file_name("state"),
        SystemClock::start().wall(),
    );
    let link = code.map_or_else(
        |_| address.clone(),
        |code| format!("{address}/login#code={code}"),
    );
    format!(
        "Open the console, at {address}. This link logs in as `admin`, once; the password is in {}:\n  {link}\n",
        files.ca_dir.with_file_name(PASSWORD_FILE).display()
    )
}
