//! Cameras, played by OpenSSL and Paho: the stories are in `tests/python/cameras.py`, which starts and kills its own nodes.

use umbel_tests::{program, python};

fn play(story: &str) {
    python("cameras.py", &[program("umbel").to_str().unwrap(), story]);
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_camera_goes_from_its_first_request_to_playback_and_telegram() {
    play("walk-through");
}

#[test]
#[ignore = "system: needs Python packages"]
fn hostile_and_broken_uploads_leave_nothing_and_odd_names_stay_text() {
    play("files");
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_kill_between_upload_and_event_leaves_one_whole_event_in_either_order() {
    play("kills");
}

#[test]
#[ignore = "system: needs Python packages"]
fn three_nodes_give_one_key_send_one_message_and_serve_each_others_media() {
    play("cluster");
}
