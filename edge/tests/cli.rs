//! The `umbel-edge` program without a server. Its tests against a node are in `tests/edge`; Cargo builds the program for them
//! because this integration test exists.

use std::process::Command;

#[test]
fn status_fails_and_names_the_folder_before_provisioning() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_umbel-edge"));
    let output = command.arg("--dir").arg(folder.path()).arg("status");
    let output = output.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(
        error.contains(folder.path().to_str().unwrap()),
        "{output:?}"
    );
}
