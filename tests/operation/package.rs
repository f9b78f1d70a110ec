//! Installs, starts, upgrades and removes the Debian package in a disposable copy of this machine.

use std::{path::Path, process::Command};

use rustix::process::geteuid;
use umbel_tests::{outcome, program};

#[test]
#[ignore = "system: needs root"]
fn the_package_installs_serves_an_imported_fleet_and_uninstalls_cleanly() {
    assert!(geteuid().is_root(), "packages are installed by root");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut build = Command::new(root.join("node/deploy/release"));
    build.arg(program("umbel"));
    let target = tempfile::tempdir().unwrap();
    build.env("CARGO_TARGET_DIR", target.path());
    // Debug binaries are large, and this one is not kept.
    let output = outcome(build.env("DEB_COMPRESSION", "none"), "");
    assert_eq!(output.code, Some(0), "{}", output.error);

    let mut guest = Command::new(root.join("tests/operation/package.sh"));
    let output = outcome(guest.arg(output.out.trim()), "");
    assert_eq!(output.code, Some(0), "{}\n{}", output.out, output.error);
}
