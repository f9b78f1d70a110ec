//! `umbel config check` and node startup validate identically, for any file encoding and user.

use std::{
    ffi::OsStr,
    fs,
    net::{TcpListener, UdpSocket},
    os::unix::{ffi::OsStrExt as _, fs::chown},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::geteuid;
use tempfile::TempDir;
use umbel_tests::{Outcome, TestCa, outcome, program};

/// A directory with a CA, a valid configuration and space for data.
struct ConfigFixture {
    folder: TempDir,
}

const NOBODY: u32 = 65534;

impl ConfigFixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        TestCa::create(folder.path());
        let site = Self { folder };
        site.write("umbel.toml", site.config("server.key").as_bytes());
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.path(name), bytes).unwrap();
    }

    fn config(&self, key: &str) -> String {
        let home = self.folder.path().display();
        format!(
            "[node]\ndata_dir = \"{home}/data\"\n[http]\nbind = \"127.0.0.1:0\"\n\
             [tls]\nca = \"{home}/ca/ca.pem\"\ncertificate = \"{home}/ca/server.pem\"\nkey = \"{home}/ca/{key}\"\n\
             [[listener]]\nname = \"mqtts\"\nkind = \"tls\"\nbind = \"127.0.0.1:0\"\nidentity = \"certificate\"\n"
        )
    }

    fn run(&self, arguments: &[&str]) -> Outcome {
        let mut command = Command::new(program("umbel"));
        command.args(arguments).arg("--config");
        outcome(command.arg(self.path("umbel.toml")), "")
    }

    /// Asserts that the check and startup both fail, with the same exit code and cause.
    fn assert_rejected(&self, because: &str) {
        let (check, node) = (self.run(&["config", "check"]), self.run(&["node"]));
        assert_ne!(check.code, Some(0), "{because}");
        assert_eq!(check.code, node.code, "{check:?} {node:?}");
        for error in [check.error, node.error] {
            assert!(error.contains(because), "`{because}` is not in {error}");
        }
    }

    fn assert_valid(&self, description: &str) {
        let check = self.run(&["config", "check"]);
        assert_eq!(check.code, Some(0), "{description}: {}", check.error);
    }
}

#[test]
fn config_check_rejects_everything_that_startup_rejects() {
    let fixture = ConfigFixture::new();
    fixture.assert_valid("as it is");
    let config = fixture.config("server.key");

    fixture.write("umbel.toml", b"");
    fixture.assert_rejected("no [[listener]]");
    fixture.write("umbel.toml", fixture.config("ca.key").as_bytes());
    fixture.assert_rejected("is not the key of the certificate");

    let listener = "[[listener]]\nname = \"a\"\nkind = \"tcp\"\nbind = \"127.0.0.1:PORT\"\nidentity = \"client-id\"\n";
    let (first, second) = (
        listener.replace("PORT", "41999"),
        listener.replace("PORT", "41999").replace("\"a\"", "\"b\""),
    );
    fixture.write("umbel.toml", format!("{config}{first}{second}").as_bytes());
    fixture.assert_rejected("listener `a` listens at 127.0.0.1:41999");

    // An address from the documentation range, which no machine has.
    let foreign_bind = config.replace(
        "kind = \"tls\"\nbind = \"127.0.0.1",
        "kind = \"tls\"\nbind = \"192.0.2.1",
    );
    fixture.write("umbel.toml", foreign_bind.as_bytes());
    fixture.assert_rejected("192.0.2.1:0");

    let occupier = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy_address = occupier.local_addr().unwrap().to_string();
    fixture.write(
        "umbel.toml",
        config
            .replace("127.0.0.1:0", &busy_address)
            .replacen(&busy_address, "127.0.0.1:0", 1)
            .as_bytes(),
    );
    fixture.assert_rejected(&busy_address);

    let below_a_file = config.replace("/data\"", "/ca/ca.pem/data\"");
    fixture.write("umbel.toml", below_a_file.as_bytes());
    fixture.assert_rejected("ca.pem");

    fixture.write("umbel.toml", config.as_bytes());
    let read = |name: &str| fs::read(fixture.path(name)).unwrap();
    let (server, key) = (read("ca/server.pem"), read("ca/server.key"));
    fixture.write(
        "ca/server.pem",
        &[read("ca/ca.pem"), server.clone()].concat(),
    );
    fixture.assert_rejected("the server's certificate has to come first");
    fixture.write("ca/server.pem", &[server, read("ca/ca.pem")].concat());
    fixture.assert_valid("a chain in its order");

    fixture.write("ca/server.key", &[0x30, 0x82, 1, 0]);
    fixture.assert_rejected("not PEM");
    fixture.write("ca/server.key", &read("ca/ca.pem"));
    fixture.assert_rejected("no private key");
    fixture.write("ca/server.key", &key);
    fixture.assert_valid("as it was");
}

/// Gossip uses a separate UDP port.
#[test]
fn a_gossip_port_in_use_is_rejected() {
    let fixture = ConfigFixture::new();
    let busy_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let cluster = |gossip: &str| {
        let cluster = format!("[cluster]\nbind = \"127.0.0.1:0\"\ngossip_bind = \"{gossip}\"\n");
        fixture.write(
            "umbel.toml",
            (fixture.config("server.key") + &cluster).as_bytes(),
        );
    };
    cluster("127.0.0.1:0");
    let initialized = fixture.run(&["cluster", "init"]);
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);
    fixture.assert_valid("a free port");
    cluster(&busy_socket.local_addr().unwrap().to_string());
    fixture.assert_rejected("Address already in use");
}

#[test]
fn files_are_read_regardless_of_encoding_and_line_endings() {
    type Save = fn(&str) -> Vec<u8>;
    let encodings: [(&str, Save); 4] = [
        ("byte order mark", |text| {
            [b"\xEF\xBB\xBF", text.as_bytes()].concat()
        }),
        ("CRLF", |text| text.replace('\n', "\r\n").into_bytes()),
        ("UTF-16", |text| {
            let units = text.encode_utf16().flat_map(u16::to_le_bytes);
            [0xFF, 0xFE].into_iter().chain(units).collect()
        }),
        ("all of it", |text| {
            let text = format!("\u{FEFF}{}", text.replace('\n', "\r\n"));
            text.encode_utf16().flat_map(u16::to_be_bytes).collect()
        }),
    ];
    let fixture = ConfigFixture::new();
    for name in ["umbel.toml", "ca/ca.pem", "ca/server.pem", "ca/server.key"] {
        let text = fs::read_to_string(fixture.path(name)).unwrap();
        for (label, encode) in encodings {
            fixture.write(name, &encode(&text));
            fixture.assert_valid(&format!("{name}, {label}"));
        }
        fixture.write(name, text.as_bytes());
    }
    fixture.write("umbel.toml", b"# f\xFCr uns\n[node]\n");
    fixture.assert_rejected("umbel.toml: line 1 is not UTF-8");
    fixture.write(
        "umbel.toml",
        "[node]\ndata_dir = “/var/lib/umbel”\n".as_bytes(),
    );
    fixture.assert_rejected("'“' in this line only looks like a quote");
}

#[test]
fn unrelated_environment_variables_may_be_invalid_utf8() {
    let fixture = ConfigFixture::new();
    let latin_1 = OsStr::from_bytes(b"m\xFCll");
    let folder = fixture.folder.path().join(latin_1);
    fs::create_dir(&folder).unwrap();
    let file = folder.join(latin_1);
    let config = fixture.config("server.key");
    fs::write(
        &file,
        config.replace(&fixture.path("data").display().to_string(), "data"),
    )
    .unwrap();
    let check = |name: &OsStr, value: &OsStr| {
        let mut command = Command::new(program("umbel"));
        command.args(["config", "check", "--config"]).arg(&file);
        outcome(command.current_dir(&folder).env(name, value), "")
    };
    for name in [OsStr::new("OLDPWD"), latin_1] {
        let output = check(name, latin_1);
        assert_eq!(output.code, Some(0), "{}", output.error);
    }
    let rejected = check(OsStr::new("UMBEL__CLUSTER__ZONE"), latin_1);
    assert_eq!(rejected.code, Some(64));
    assert!(
        rejected.error.contains("UMBEL__CLUSTER__ZONE"),
        "{}",
        rejected.error
    );
}

#[test]
fn environment_values_stay_strings_for_string_settings() {
    let fixture = ConfigFixture::new();
    for (name, value, expected) in [
        ("UMBEL__CLUSTER__ZONE", "1", "zone = \"1\""),
        ("UMBEL__CLUSTER__ZONE", "1.10", "zone = \"1.10\""),
        (
            "UMBEL__CLUSTER__ZONE",
            "2026-12-18",
            "zone = \"2026-12-18\"",
        ),
        ("UMBEL__CLUSTER__ZONE", "true", "zone = \"true\""),
        ("UMBEL__CLUSTER__ZONE", "1 # 2", "zone = \"1 # 2\""),
        ("UMBEL__CLUSTER__SHARDS", "16", "shards = 16"),
        (
            "UMBEL__MQTT__MAX_PACKET_SIZE",
            "4096",
            "max_packet_size = \"4KiB\"",
        ),
        (
            "UMBEL__CLUSTER__ROLES",
            "[\"voter\"]",
            "roles = [\"voter\"]",
        ),
    ] {
        let mut command = Command::new(program("umbel"));
        command.args(["config", "show"]).env(name, value);
        let output = outcome(&mut command, "");
        let is_listed = output.out.lines().any(|line| line == expected);
        // A standalone node rejects a single role, which proves that the value was parsed.
        let is_rejected = output
            .error
            .contains("cluster.roles: a node without `bind`");
        assert!(
            is_listed || is_rejected,
            "{name}={value}: {} {}",
            output.out,
            output.error
        );
    }
    let config_file = fixture.path("umbel.toml");
    let mut command = Command::new(program("umbel"));
    command
        .args(["config", "check", "--config"])
        .arg(config_file);
    let invalid = outcome(command.env("UMBEL__NODE__DRAIN", "5"), "");
    assert!(
        invalid.error.contains("`5` is not a duration"),
        "{}",
        invalid.error
    );
}

/// Recursively changes the owner of `path` to a non-root user.
fn chown_to_nobody(path: &Path) {
    chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    for entry in path
        .is_dir()
        .then(|| fs::read_dir(path).unwrap())
        .into_iter()
        .flatten()
    {
        chown_to_nobody(&entry.unwrap().path());
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_check_as_root_reports_files_the_service_user_cannot_read() {
    assert!(geteuid().is_root(), "this test needs root");
    let fixture = ConfigFixture::new();
    fs::create_dir(fixture.path("data")).unwrap();
    chown_to_nobody(fixture.folder.path());
    fixture.assert_valid("all belongs to the user");
    chown(fixture.path("ca/server.key"), Some(0), Some(0)).unwrap();
    let output = fixture.run(&["config", "check"]);
    assert_eq!(
        output.code,
        Some(64),
        "same exit code as at startup: {}",
        output.error
    );
    for part in ["tls.key", "server.key", "65534", "Permission denied"] {
        assert!(output.error.contains(part), "{}", output.error);
    }
    chown_to_nobody(&fixture.path("ca"));
    fixture.assert_valid("it belongs to the user again");
    // Running the node as root leaves root-owned files in the data directory.
    fs::create_dir(fixture.path("data/state")).unwrap();
    chown_to_nobody(&fixture.path("data"));
    fixture.write("data/state/snap.1", b"");
    let output = fixture.run(&["config", "check"]);
    assert_eq!(output.code, Some(1), "{}", output.error);
    for part in ["snap.1", "user 0", "65534", "chown"] {
        assert!(output.error.contains(part), "{}", output.error);
    }
}

#[test]
fn a_failed_write_to_stdout_is_an_error() {
    let full = || fs::File::options().write(true).open("/dev/full").unwrap();
    for arguments in [&["config", "reference"][..], &["config", "show"]] {
        let mut command = Command::new(program("umbel"));
        let output = command.args(arguments).stdout(full()).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains("No space left on device"), "{stderr}");
    }
}

#[test]
fn a_reserve_larger_than_the_disk_causes_a_warning() {
    let site = ConfigFixture::new();
    let config = site.config("server.key");
    site.write(
        "umbel.toml",
        format!("{config}[storage]\nreserve = \"900000 GiB\"\n").as_bytes(),
    );
    let check = site.run(&["config", "check"]);
    assert_eq!(check.code, Some(0), "{}", check.error);
    assert!(
        check.error.contains("no write would ever be accepted"),
        "{}",
        check.error
    );
}

#[test]
fn a_truncated_certificate_gives_a_clear_error() {
    let fixture = ConfigFixture::new();
    let pem = fs::read_to_string(fixture.path("ca/server.pem")).unwrap();
    fixture.write("ca/server.pem", &pem.as_bytes()[..pem.len() / 2]);
    fixture.assert_rejected("copied completely");
}
