//! The wheel, as `.ci/wheel` has installed it: the tests of `edge/python/tests`, which start their own nodes.

use std::{fs, path::Path, process::Command};

use umbel_tests::{outcome, program};

fn pytest(selection: &[&str]) {
    let umbel = program("umbel");
    let venv = fs::read_link(umbel.ancestors().nth(2).unwrap().join("wheel-venv"));
    let python = venv.unwrap_or_default().join("bin/python");
    assert!(
        python.exists(),
        "the wheel is not installed; run `bash .ci/wheel`"
    );
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(python);
    command
        .args(["-I", "-B", "-m", "pytest", "-q", "--tb=short", "--basetemp"])
        .arg(folder.path().join("tests"))
        .args(selection)
        .env("UMBEL", umbel)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../edge/python/tests"));
    let output = outcome(&mut command, "");
    assert_eq!(output.code, Some(0), "{}\n{}", output.out, output.error);
}

#[test]
#[ignore = "system: needs the Python wheel"]
fn the_python_package_exposes_all_features_of_the_crate() {
    pytest(&["test_client.py"]);
}

#[test]
#[ignore = "system: needs the Python wheel"]
fn face_recognition_programs_run_on_the_wheel() {
    pytest(&["--ignore=test_client.py", "--ignore=test_story.py"]);
}

#[test]
#[ignore = "slow, system: needs the Python wheel"]
fn a_site_with_python_devices_converges_with_three_cloud_nodes_after_an_outage() {
    pytest(&["test_story.py"]);
}
