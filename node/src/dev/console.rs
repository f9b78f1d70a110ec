//! What `umbel dev` says of the console.

use std::{net::SocketAddr, path::Path};

use umbel_actors::ports::Clock;
use umbel_services::users::login_code;

use super::{Files, PASSWORD_FILE};
use crate::clock::SystemClock;

/// The console's address, and a link that logs in once. It is that of the listener without TLS: browsers do not know the
/// authority of `umbel dev`, and trust `localhost`. `config` is the configuration of that node.
pub fn invitation(files: &Files, config: &Path, http: SocketAddr) -> String {
    let address = format!("http://localhost:{}", http.port());
    let code = login_code(&config.with_file_name("state"), SystemClock::start().wall());
    let link = code.map_or_else(
        |_| address.clone(),
        |code| format!("{address}/login#code={code}"),
    );
    format!(
        "Open the console, at {address}. This link logs in as `admin`, once; the password is in {}:\n  {link}\n",
        files.authority.with_file_name(PASSWORD_FILE).display()
    )
}
