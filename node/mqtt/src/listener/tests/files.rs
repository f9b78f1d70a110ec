//! File descriptor exhaustion.

use std::{env, fs, io::Read, net::TcpStream, process::Command, thread, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{TransportConfig, run};
use crate::{
    limits::Limits,
    reason::ProtocolVersion,
    testing::{connect, mqtt_handshake},
};

fn open_files() -> u64 {
    fs::read_dir("/proc/self/fd").expect("Linux").count() as u64
}

/// Hundredths of a second of CPU this process has used.
fn cpu_ticks() -> u64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("Linux");
    let (_, fields) = stat.rsplit_once(')').expect("a name in brackets");
    let field = |index| fields.split_whitespace().nth(index).expect("a field");
    [11, 12]
        .map(|index| field(index).parse::<u64>().expect("a number"))
        .iter()
        .sum()
}

/// Runs the current test again in a process of its own, and returns false. Returns true in that process.
fn is_own_process() -> bool {
    const MARKER: &str = "UMBEL_TEST_OWN_PROCESS";
    if env::var_os(MARKER).is_some() {
        return true;
    }
    let thread = thread::current();
    let name = thread.name().expect("the test harness names its threads");
    let mut command = Command::new(env::current_exe().expect("the test binary"));
    let output = command.args(["--exact", name]).env(MARKER, "1").output();
    let output = output.expect("the test binary starts");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains(" 1 passed"), "{report}");
    false
}

/// Lowers a limit of the whole process, which would break other tests.
#[tokio::test]
async fn without_files_the_loop_waits_refuses_and_recovers() {
    if !is_own_process() {
        return;
    }
    let running = run(TransportConfig::Tcp, false, Limits::default());
    // Ensures that the loop runs and holds its spare descriptor.
    let mut established = tokio::net::TcpStream::connect(running.address)
        .await
        .expect("open");
    mqtt_handshake(&mut established, ProtocolVersion::V5, 0).await;
    // They wait in the kernel's queue: nothing runs on this thread until the limit is lowered.
    let mut waiting: Vec<TcpStream> = (0..60)
        .map(|_| TcpStream::connect(running.address).expect("queued"))
        .collect();
    for stream in &mut waiting {
        std::io::Write::write_all(stream, &connect(ProtocolVersion::V5, 0)).expect("queued");
    }
    let before = getrlimit(Resource::Nofile);
    let lowered = Rlimit {
        current: Some(open_files() + 3),
        ..before
    };
    setrlimit(Resource::Nofile, lowered).expect("lowering is allowed");
    let cpu = cpu_ticks();
    // Measure the CPU time over this period.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let opened = running.admission.change(|script| script.peers.len());
    assert!(opened < 10, "{opened} were opened with 3 files");
    tokio::io::AsyncWriteExt::write_all(&mut established, &[0xC0, 0])
        .await
        .expect("open");
    crate::testing::expect(&mut established, &[0xD0, 0]).await;
    setrlimit(Resource::Nofile, before).expect("raising to what it was is allowed");
    let used = cpu_ticks() - cpu;
    assert!(used < 100, "{used} of 200 ticks: the loop spins");
    let mut refused = 0;
    for stream in &mut waiting {
        stream.set_nonblocking(true).expect("a socket");
        let mut bytes = [0; 8];
        refused += usize::from(!matches!(stream.read(&mut bytes), Ok(count) if count > 0));
    }
    assert!(
        refused > 30,
        "{refused} were refused while there was no file"
    );
    let fresh = tokio::net::TcpStream::connect(running.address).await;
    mqtt_handshake(&mut fresh.expect("open"), ProtocolVersion::V5, 0).await;
}
