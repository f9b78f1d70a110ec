//! Installs, starts, upgrades and removes the Debian package in a disposable copy of this machine.

use std::{path::Path, process::Command};

use rustix::process::geteuid;
use umbel_tests::{outcome, program};

#[test]
#[ignore = "system: needs root"]
fn the_package_installs_serves_a_password_client_and_uninstalls_cleanly() {
    assert!(geteuid().is_root(), "packages are installed by root");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut build = Command::new(root.join("node/deploy/debian/build"));
    build.arg(program("umbel"));
    // Debug binaries are large, and this one is not kept.
    let done = outcome(build.env("DEB_COMPRESSION", "none"), "");
    assert_eq!(done.code, Some(0), "{}", done.error);
    let package = root.join(done.out.trim());

    // Separate mount, network and PID namespaces keep the ports of the shipped configuration free.
    let mut guest = Command::new("unshare");
    guest
        .args(["--mount", "--net", "--pid", "--fork", "--kill-child"])
        .arg("bash")
        .arg(root.join("tests/operation/package.sh"))
        .arg(package);
    let done = outcome(&mut guest, "");
    assert_eq!(done.code, Some(0), "{}\n{}", done.out, done.error);
}
