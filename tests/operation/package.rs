//! The Debian package, installed, started, upgraded and removed on a copy of this machine that is thrown away.

use std::{path::Path, process::Command};

use rustix::process::geteuid;
use umbel_tests::{outcome, program};

#[test]
#[ignore = "system: needs root"]
fn the_package_is_installed_serves_an_app_with_a_password_and_goes_without_a_trace() {
    assert!(geteuid().is_root(), "packages are installed by root");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut build = Command::new(root.join("node/deploy/debian/build"));
    build.arg(program("umbel"));
    // Debug binaries are large, and this one is not kept.
    let done = outcome(build.env("DEB_COMPRESSION", "none"), "");
    assert_eq!(done.code, Some(0), "{}", done.error);
    let package = root.join(done.out.trim());

    // File systems, network and processes of its own: the ports of the shipped configuration are free there.
    let mut guest = Command::new("unshare");
    guest
        .args(["--mount", "--net", "--pid", "--fork", "--kill-child"])
        .arg("bash")
        .arg(root.join("tests/operation/package.sh"))
        .arg(package);
    let done = outcome(&mut guest, "");
    assert_eq!(done.code, Some(0), "{}\n{}", done.out, done.error);
}
