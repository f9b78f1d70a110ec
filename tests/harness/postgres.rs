//! Runs the locally installed Postgres with TLS and password authentication.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::{Signal, geteuid};
use serde_json::{Value, json};
use tempfile::TempDir;
use umbel_testbed::{free_addresses, run_checked};

use crate::{Server, TestCa, eventually, outcome};

/// A Postgres server with temporary data, stopped when dropped.
pub struct Postgres {
    pub server: Server,
    /// The loopback port.
    pub port: u16,
    /// Holds the data, and the CA in `ca`.
    pub folder: TempDir,
}

/// Builds a command from the newest installed Postgres that runs as a non-root user.
fn program(name: &str, folder: &Path) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("run `bash .ci/setup`");
    let newest: Option<PathBuf> = versions.map(|version| version.unwrap().path()).max();
    let mut command = Command::new(newest.unwrap().join("bin").join(name));

    if geteuid().is_root() {
        let id = |flag| {
            outcome(Command::new("id").args([flag, "postgres"]), "")
                .out
                .trim()
                .parse()
                .unwrap()
        };
        run_checked(Command::new("chown").args(["-R", "postgres:"]).arg(folder)).unwrap();
        command.uid(id("-u")).gid(id("-g"));
    }
    command.current_dir(folder);
    command
}

/// The rows of a query, one on each line.
pub fn psql(database: &str, sql: &str) -> Result<String, String> {
    let mut command = Command::new("psql");
    let result = outcome(
        command.args(["-XqAt", "-v", "ON_ERROR_STOP=1", database, "-c", sql]),
        "",
    );
    if result.code == Some(0) {
        Ok(result.out.trim().to_owned())
    } else {
        Err(result.error)
    }
}

impl Postgres {
    /// Starts a server with the database `fleet`. Its owner `umbel` has no other privileges and
    /// must use TLS.
    pub fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [address] = free_addresses().unwrap();
        let dir = folder.path();
        TestCa::create(dir);
        run_checked(program("initdb", dir).args([
            "-D",
            "data",
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--no-sync",
            "--no-locale",
        ]))
        .unwrap();
        let access_rules =
            "host all postgres 127.0.0.1/32 trust\nhostssl all umbel 127.0.0.1/32 scram-sha-256\n";
        fs::write(dir.join("data/pg_hba.conf"), access_rules).unwrap();

        let mut command = program("postgres", dir);
        command.args([
            "-D",
            "data",
            "-F",
            "-h",
            "127.0.0.1",
            "-k",
            "",
            "-p",
            &address.port().to_string(),
        ]);
        command.args([
            "--ssl=on",
            "--ssl_cert_file=../ca/server.pem",
            "--ssl_key_file=../ca/server.key",
        ]);
        // SIGQUIT stops all Postgres processes immediately, so the next start runs crash recovery.
        let server = Server::start(command, address, dir.join("log"), Signal::QUIT);

        let port = address.port();
        let admin_url = format!("postgres://postgres@127.0.0.1:{port}/postgres");
        eventually("Postgres answers", || {
            psql(&admin_url, "CREATE USER umbel PASSWORD 'open sesame'").ok()
        });
        psql(&admin_url, "CREATE DATABASE fleet OWNER umbel").unwrap();
        Self {
            server,
            port,
            folder,
        }
    }

    /// Runs a query in the `fleet` database and returns the rows.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        psql(
            &format!("postgres://postgres@127.0.0.1:{}/fleet", self.port),
            sql,
        )
        .unwrap()
    }

    /// Returns a sink spec for this server, extended with the fields of `extra_fields`.
    pub fn sink(&self, extra_fields: &Value) -> Value {
        let mut spec = json!({
            "type": "postgres", "url": format!("postgres://umbel@127.0.0.1:{}/fleet", self.port),
            "password": "open sesame", "ca": fs::read_to_string(self.folder.path().join("ca/ca.pem")).unwrap(), "streams": ["*"],
        });
        spec.as_object_mut()
            .unwrap()
            .extend(extra_fields.as_object().unwrap().clone());
        spec
    }

    /// The server's time in Unix milliseconds.
    pub fn now(&self) -> u64 {
        self.sql("SELECT (extract(epoch FROM now()) * 1000)::bigint")
            .parse()
            .unwrap()
    }
}
