//! The ClickHouse engine, behind the HTTP adapter in `tests/clickhouse`.

use std::{fs, net::SocketAddr, path::Path};

use tempfile::TempDir;

use crate::{BackgroundProcess, Node, eventually, request, spawn_python};

/// A server with the user `umbel` and the password `right`, killed when dropped.
pub struct ClickHouseServer {
    _process: BackgroundProcess,
    pub url: String,
    pub password_file: String,
    _folder: TempDir,
}

impl ClickHouseServer {
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Serves HTTPS with the files of a [`crate::TestCa`]. `fault` and `sql` then do not work.
    pub fn with_tls(ca_folder: &Path) -> Self {
        let file = |name: &str| ca_folder.join(name).display().to_string();
        Self::with(&["--tls", &file("server.pem"), &file("server.key")])
    }

    fn with(options: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().to_str().unwrap();
        let password_file = format!("{dir}/password");
        fs::write(&password_file, "right\r\n").unwrap();

        let process = spawn_python("../clickhouse/server.py", &[options, &[dir]].concat());
        let url = eventually("chdb listens", || {
            fs::read_to_string(format!("{dir}/url")).ok()
        });
        Self {
            _process: process,
            url,
            password_file,
            _folder: folder,
        }
    }

    /// Returns the `[history]` tables of a node that uses this server.
    pub fn config(&self) -> String {
        format!(
            "[history]\nbackend = 'clickhouse'\n[history.clickhouse]\nurls = ['{}']\npassword_file = '{}'\n",
            self.url, self.password_file
        )
    }

    /// Starts a node that uses this server, and waits until it has created its tables.
    pub fn start_node(&self, settings: &[(&str, &str)]) -> Node {
        let urls = format!("['{}']", self.url);
        let base_settings = [
            ("UMBEL__HISTORY__BACKEND", "clickhouse"),
            ("UMBEL__HISTORY__CLICKHOUSE__URLS", urls.as_str()),
            (
                "UMBEL__HISTORY__CLICKHOUSE__PASSWORD_FILE",
                self.password_file.as_str(),
            ),
        ];

        let node = Node::with(&[base_settings.as_slice(), settings].concat());
        eventually("the node reads ClickHouse", || {
            (node.http("GET", "/api/v1/history/outages", &[], b"").status == 200).then_some(())
        });
        node
    }

    /// Injects a `Fault` of the adapter until the next call.
    pub fn fault(&self, name: &str) {
        self.post("/fault", name);
    }

    /// Runs a statement in the database `umbel`, and returns its tab-separated rows.
    pub fn sql(&self, statement: &str) -> String {
        self.post("/?database=umbel", statement)
    }

    fn post(&self, path: &str, body: &str) -> String {
        let address: SocketAddr = self.url.trim_start_matches("http://").parse().unwrap();
        let headers = [
            ("x-clickhouse-user", "umbel"),
            ("x-clickhouse-key", "right"),
        ];
        let response = request(address, "POST", path, &headers, body.as_bytes()).unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        response.text()
    }
}
