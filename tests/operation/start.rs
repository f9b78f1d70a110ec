//! Slow startups and transient startup failures.

use std::{
    fs,
    os::unix::net::UnixDatagram,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use umbel_testbed::{free_addresses, single_node_config};
use umbel_tests::{ConfiguredNode, TEST_TIMEOUT, eventually, program, request, umbel};

/// A host name that fails without a DNS query, because one label is too long.
fn unknown_name() -> String {
    format!("{}.invalid", "a".repeat(64))
}

fn write_config(folder: &Path, advertise: &str) -> String {
    let file = folder.join("umbel.toml");
    let text = format!(
        "[node]\ndata_dir = \"{}\"\n[http]\nbind = \"127.0.0.1:0\"\n[cluster]\nbind = \"127.0.0.1:0\"\nshards = 2\n\
         advertise = \"{advertise}\"\n[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\n\
         identity = \"client-id\"\n",
        folder.join("data").display()
    );
    fs::write(&file, text).unwrap();
    file.display().to_string()
}

/// Receives the next systemd notification.
fn next_notification(systemd: &UnixDatagram) -> String {
    let mut bytes = [0; 4096];
    let length = systemd.recv(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

/// After a power cut the name server may be the last to come back.
#[test]
fn a_node_waits_for_dns_and_extends_the_systemd_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let file = write_config(folder.path(), "127.0.0.1");
    let initialized = umbel(&["cluster", "init", "--config", &file]);
    assert_eq!(initialized.code, Some(0), "{}", initialized.error);

    let socket = folder.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();

    let launch = |log: &str| {
        let log = fs::File::create(folder.path().join(log)).unwrap();
        let mut command = Command::new(program("umbel"));
        command.args(["node", "--config", &file]).stderr(log);
        command.env("NOTIFY_SOCKET", &socket).spawn().unwrap()
    };
    let terminate = |child: &mut std::process::Child| {
        let process = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        kill_process(process, Signal::TERM).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(0));
    };

    write_config(folder.path(), &unknown_name());
    let checked = umbel(&["config", "check", "--config", &file]);
    assert_ne!(
        checked.code,
        Some(0),
        "the check must report an unresolvable name immediately"
    );

    let mut waiting = launch("waiting.log");
    let mut extended = 0;
    while extended < 2 {
        let notification = next_notification(&systemd);
        assert!(
            !notification.contains("READY=1"),
            "an unreachable node must not report ready"
        );
        extended += u32::from(notification.contains("EXTEND_TIMEOUT_USEC="));
    }
    eventually("the node logs why it waits", || {
        let log = fs::read_to_string(folder.path().join("waiting.log")).unwrap();
        log.contains("does not start yet").then_some(())
    });
    terminate(&mut waiting);

    write_config(folder.path(), "127.0.0.1");
    systemd.set_nonblocking(true).unwrap();
    while systemd.recv(&mut [0; 4096]).is_ok() {}
    systemd.set_nonblocking(false).unwrap();
    systemd
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let mut serving = launch("serving.log");
    while !next_notification(&systemd).contains("READY=1") {}
    terminate(&mut serving);
}

#[test]
fn a_node_answers_probes_while_it_opens_its_stores() {
    let [address] = free_addresses().unwrap();
    let config = format!(
        "[monitoring]\nbind = '{address}'\n[[listener]]\nname = 'mqtt'\nkind = 'tcp'\n\
         bind = '127.0.0.1:0'\nidentity = 'client-id'\n"
    );
    let mut node = ConfiguredNode::start(&config, |_| {});
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    // Reading a pipe without a writer blocks, like a slow disk.
    let marker = node.folder().join("data/log/rewritten");
    drop(fs::remove_file(&marker));
    assert!(
        Command::new("mkfifo")
            .arg(&marker)
            .status()
            .unwrap()
            .success()
    );

    node.launch_again();
    let get = |path| request(address, "GET", path, &[], b"");
    let liveness = eventually("the node opens its port", || get("/livez").ok());
    assert_eq!(liveness.status, 200);
    let readiness = get("/readyz").unwrap();
    assert_eq!(readiness.status, 503);
    assert!(readiness.text().contains("loading its data"));
}

/// Two quick `systemctl restart` calls damage nothing, and the log must not report damage.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the sleeps spread the stops over the startup and wait for no condition"
)]
#[ignore = "slow"]
fn an_interrupted_startup_reports_no_damaged_shard() {
    const STOPS: u32 = 24;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("umbel.toml");
    let text = single_node_config(&folder.path().join("data"));
    fs::write(&file, text).unwrap();
    let launch = |log: &str| {
        let log = fs::File::create(folder.path().join(log)).unwrap();
        let mut command = Command::new(program("umbel"));
        command.arg("node").arg("--config").arg(&file);
        command.stderr(log).spawn().unwrap()
    };
    let log = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let terminate = |mut child: std::process::Child| {
        let process = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        kill_process(process, Signal::TERM).unwrap();
        child.wait().unwrap().code()
    };
    let started_at = Instant::now();
    let full_start = launch("whole.log");
    eventually("the node is ready", || {
        log("whole.log").contains("\"ready\"").then_some(())
    });
    let startup_time = started_at.elapsed();
    assert_eq!(terminate(full_start), Some(0));
    for stop in 1..=STOPS {
        let child = launch("stopped.log");
        std::thread::sleep(startup_time * stop / STOPS);
        // Before the signal handlers are installed, SIGTERM kills the process.
        let code = terminate(child);
        assert!(matches!(code, Some(0) | None), "{code:?}");
        let log = log("stopped.log");
        assert!(!log.contains("\"ERROR\""), "stop {stop}: {log}");
    }
}
