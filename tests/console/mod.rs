//! The console in a real browser, against a real cluster. The scenarios are in `node/console/e2e`.

use std::{path::Path, process::Command};

use umbel_tests::program;

#[test]
#[ignore = "system: needs Chromium"]
fn a_user_logs_in_and_manages_a_device_in_the_console() {
    run_scenarios(&["login.spec", "revoke.spec"]);
}

#[test]
#[ignore = "system: needs Chromium"]
fn the_customer_app_works_through_a_sale_and_a_node_failure() {
    run_scenarios(&["customer-app.spec"]);
}

#[test]
#[ignore = "slow, system: needs Chromium"]
fn the_console_passes_its_end_to_end_tests() {
    run_scenarios(&[]);
}

#[cfg(test)]
fn run_scenarios(files: &[&str]) {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/console");
    let playwright = console.join("node_modules/.bin/playwright");
    assert!(playwright.exists(), "run `bash .ci/setup`");
    let ended = Command::new(playwright)
        .arg("test")
        .args(files)
        .current_dir(console)
        .env("UMBEL", program("umbel"))
        .status()
        .unwrap();
    assert!(
        ended.success(),
        "screenshots are in node/console/test-results"
    );
}
