//! Cameras simulated with OpenSSL and Paho. The scenarios are in `tests/python/cameras.py`, which
//! starts and kills its own nodes.

use umbel_tests::{program, python};

fn run_scenario(story: &str) {
    python("cameras.py", &[program("umbel").to_str().unwrap(), story]);
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_camera_goes_from_its_first_request_to_playback_and_telegram() {
    run_scenario("walk-through");
}

#[test]
#[ignore = "system: needs Python packages"]
fn invalid_uploads_leave_no_files_and_unusual_names_are_treated_as_text() {
    run_scenario("files");
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_crash_between_upload_and_event_leaves_one_complete_event_in_either_order() {
    run_scenario("kills");
}

#[test]
#[ignore = "system: needs Python packages"]
fn three_nodes_give_one_key_send_one_message_and_serve_each_others_media() {
    run_scenario("cluster");
}
