//! The console in a real browser, against a real cluster. The stories are in `node/console/e2e`.

use std::{path::Path, process::Command};

use umbel_tests::program;

#[test]
#[ignore = "system: needs Chromium"]
fn operators_get_their_work_done_in_the_console() {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/console");
    let playwright = console.join("node_modules/.bin/playwright");
    assert!(playwright.exists(), "run `bash .ci/setup`");
    let ended = Command::new(playwright)
        .arg("test")
        .current_dir(console)
        .env("UMBEL", program("umbel"))
        .status()
        .unwrap();
    assert!(ended.success(), "pictures are in node/console/test-results");
}
