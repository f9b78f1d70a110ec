//! `umbel config check` and the start of a node judge alike, whatever the files were saved with and whoever looks.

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
use umbel_tests::{Authority, Outcome, outcome, program};

/// A folder with an authority, a configuration that can be used, and room for data.
struct Site {
    folder: TempDir,
}

const NOBODY: u32 = 65534;

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Authority::create(folder.path());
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

    /// Refused by both, with one exit code and one cause.
    fn refused(&self, because: &str) {
        let (check, node) = (self.run(&["config", "check"]), self.run(&["node"]));
        assert_ne!(check.code, Some(0), "{because}");
        assert_eq!(check.code, node.code, "{check:?} {node:?}");
        for error in [check.error, node.error] {
            assert!(error.contains(because), "`{because}` is not in {error}");
        }
    }

    fn passes(&self, what: &str) {
        let check = self.run(&["config", "check"]);
        assert_eq!(check.code, Some(0), "{what}: {}", check.error);
    }
}

#[test]
fn what_a_start_refuses_the_check_refuses_too() {
    let site = Site::new();
    site.passes("as it is");
    let config = site.config("server.key");

    site.write("umbel.toml", b"");
    site.refused("no [[listener]]");
    site.write("umbel.toml", site.config("ca.key").as_bytes());
    site.refused("is not the key of the certificate");
    let door = "[[listener]]\nname = \"a\"\nkind = \"tcp\"\nbind = \"127.0.0.1:PORT\"\nidentity = \"client-id\"\n";
    let (first, second) = (
        door.replace("PORT", "41999"),
        door.replace("PORT", "41999").replace("\"a\"", "\"b\""),
    );
    site.write("umbel.toml", format!("{config}{first}{second}").as_bytes());
    site.refused("listener `a` listens at 127.0.0.1:41999");
    // Of the block for documentation: no machine has it.
    let elsewhere = config.replace(
        "kind = \"tls\"\nbind = \"127.0.0.1",
        "kind = \"tls\"\nbind = \"192.0.2.1",
    );
    site.write("umbel.toml", elsewhere.as_bytes());
    site.refused("192.0.2.1:0");
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap().to_string();
    site.write(
        "umbel.toml",
        config
            .replace("127.0.0.1:0", &taken)
            .replacen(&taken, "127.0.0.1:0", 1)
            .as_bytes(),
    );
    site.refused(&taken);
    let below_a_file = config.replace("/data\"", "/ca/ca.pem/data\"");
    site.write("umbel.toml", below_a_file.as_bytes());
    site.refused("ca.pem");

    site.write("umbel.toml", config.as_bytes());
    let read = |name: &str| fs::read(site.path(name)).unwrap();
    let (server, key) = (read("ca/server.pem"), read("ca/server.key"));
    site.write(
        "ca/server.pem",
        &[read("ca/ca.pem"), server.clone()].concat(),
    );
    site.refused("the server's certificate has to come first");
    site.write("ca/server.pem", &[server, read("ca/ca.pem")].concat());
    site.passes("a chain in its order");
    site.write("ca/server.key", &[0x30, 0x82, 1, 0]);
    site.refused("not PEM");
    site.write("ca/server.key", &read("ca/ca.pem"));
    site.refused("no private key");
    site.write("ca/server.key", &key);
    site.passes("as it was");
}

/// Gossip has a port of its own, with UDP.
#[test]
fn a_port_of_gossip_that_is_taken_is_refused() {
    let site = Site::new();
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let cluster = |gossip: &str| {
        let cluster = format!("[cluster]\nbind = \"127.0.0.1:0\"\ngossip_bind = \"{gossip}\"\n");
        site.write(
            "umbel.toml",
            (site.config("server.key") + &cluster).as_bytes(),
        );
    };
    cluster("127.0.0.1:0");
    let made = site.run(&["cluster", "init"]);
    assert_eq!(made.code, Some(0), "{}", made.error);
    site.passes("a free port");
    cluster(&taken.local_addr().unwrap().to_string());
    site.refused("Address already in use");
}

#[test]
fn files_count_for_what_they_say_however_they_were_saved() {
    type Save = fn(&str) -> Vec<u8>;
    let ways: [(&str, Save); 4] = [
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
    let site = Site::new();
    for name in ["umbel.toml", "ca/ca.pem", "ca/server.pem", "ca/server.key"] {
        let text = fs::read_to_string(site.path(name)).unwrap();
        for (way, save) in ways {
            site.write(name, &save(&text));
            site.passes(&format!("{name}, {way}"));
        }
        site.write(name, text.as_bytes());
    }
    site.write("umbel.toml", b"# f\xFCr uns\n[node]\n");
    site.refused("umbel.toml: line 1 is not UTF-8");
    site.write(
        "umbel.toml",
        "[node]\ndata_dir = “/var/lib/umbel”\n".as_bytes(),
    );
    site.refused("'“' in this line only looks like a quote");
}

#[test]
fn what_others_put_into_the_environment_may_be_anything() {
    let site = Site::new();
    let latin_1 = OsStr::from_bytes(b"m\xFCll");
    let folder = site.folder.path().join(latin_1);
    fs::create_dir(&folder).unwrap();
    let file = folder.join(latin_1);
    let config = site.config("server.key");
    fs::write(
        &file,
        config.replace(&site.path("data").display().to_string(), "data"),
    )
    .unwrap();
    let check = |name: &OsStr, value: &OsStr| {
        let mut command = Command::new(program("umbel"));
        command.args(["config", "check", "--config"]).arg(&file);
        outcome(command.current_dir(&folder).env(name, value), "")
    };
    for name in [OsStr::new("OLDPWD"), latin_1] {
        let judged = check(name, latin_1);
        assert_eq!(judged.code, Some(0), "{}", judged.error);
    }
    let ours = check(OsStr::new("UMBEL__CLUSTER__ZONE"), latin_1);
    assert_eq!(ours.code, Some(64));
    assert!(
        ours.error.contains("UMBEL__CLUSTER__ZONE"),
        "{}",
        ours.error
    );
}

#[test]
fn a_variable_is_text_where_text_is_wanted() {
    let site = Site::new();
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
        let shown = outcome(&mut command, "");
        let found = shown.out.lines().any(|line| line == expected);
        // One role of a lone node is refused, which says that it was understood.
        let judged = shown.error.contains("cluster.roles: a node without `bind`");
        assert!(
            found || judged,
            "{name}={value}: {} {}",
            shown.out,
            shown.error
        );
    }
    let site_file = site.path("umbel.toml");
    let mut command = Command::new(program("umbel"));
    command.args(["config", "check", "--config"]).arg(site_file);
    let wrong = outcome(command.env("UMBEL__NODE__DRAIN", "5"), "");
    assert!(
        wrong.error.contains("`5` is not a duration"),
        "{}",
        wrong.error
    );
}

/// Hands a path and what is in it to a user who is not root.
fn give(path: &Path) {
    chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    for entry in path
        .is_dir()
        .then(|| fs::read_dir(path).unwrap())
        .into_iter()
        .flatten()
    {
        give(&entry.unwrap().path());
    }
}

#[test]
#[ignore = "system: needs root"]
fn root_is_told_what_the_user_of_the_node_could_not_read() {
    assert!(geteuid().is_root(), "this test needs root");
    let site = Site::new();
    fs::create_dir(site.path("data")).unwrap();
    give(site.folder.path());
    site.passes("all belongs to the user");
    chown(site.path("ca/server.key"), Some(0), Some(0)).unwrap();
    let judged = site.run(&["config", "check"]);
    assert_eq!(judged.code, Some(64), "as at its start: {}", judged.error);
    for part in ["tls.key", "server.key", "65534", "Permission denied"] {
        assert!(judged.error.contains(part), "{}", judged.error);
    }
    give(&site.path("ca"));
    site.passes("it belongs to the user again");
    // A start by root leaves files of root in the data folder.
    fs::create_dir(site.path("data/state")).unwrap();
    give(&site.path("data"));
    site.write("data/state/snap.1", b"");
    let judged = site.run(&["config", "check"]);
    assert_eq!(judged.code, Some(1), "{}", judged.error);
    for part in ["snap.1", "user 0", "65534", "chown"] {
        assert!(judged.error.contains(part), "{}", judged.error);
    }
}

#[test]
fn what_a_command_could_not_print_is_an_error() {
    let full = || fs::File::options().write(true).open("/dev/full").unwrap();
    for arguments in [&["config", "reference"][..], &["config", "show"]] {
        let mut command = Command::new(program("umbel"));
        let ended = command.args(arguments).stdout(full()).output().unwrap();
        assert_eq!(ended.status.code(), Some(1), "{arguments:?}");
        let said = String::from_utf8_lossy(&ended.stderr).into_owned();
        assert!(said.contains("No space left on device"), "{said}");
    }
}

#[test]
fn a_reserve_that_the_whole_disk_does_not_have_is_told() {
    let site = Site::new();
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
fn a_certificate_that_was_copied_in_part_is_told_in_words() {
    let site = Site::new();
    let whole = fs::read_to_string(site.path("ca/server.pem")).unwrap();
    site.write("ca/server.pem", &whole.as_bytes()[..whole.len() / 2]);
    site.refused("copied completely");
}
