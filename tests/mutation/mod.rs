//! Runs the fuzz targets of `tests/fuzz` on deterministic mutations. There is no coverage guidance,
//! but every run tries the same inputs.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

#[expect(
    unreachable_pub,
    reason = "libFuzzer links the same files as a library"
)]
#[path = "../fuzz/src/lib.rs"]
mod targets;

mod mutate;

use mutate::Mutator;
use targets::seeds::{self, Seeds};
use umbel_tests::sized;

fn fuzz_with_mutations(name: &str, target: fn(&[u8]) -> bool) {
    let Seeds { inputs, words } = seeds::of_target(name);
    let mut mutator = Mutator::new(0x5eed, &inputs, words);
    for seed in &inputs {
        assert!(
            target(seed),
            "a seed was rejected: {}",
            String::from_utf8_lossy(seed)
        );
    }

    let input_count = sized(30_000, 100_000);
    let mut accepted = 0;
    for _ in 0..input_count {
        let input = mutator.next();
        if target(&input) {
            accepted += 1;
            mutator.keep(input);
        }
    }

    // With fewer, the test would exercise only input validation.
    assert!(
        accepted >= input_count / 100,
        "only {accepted} inputs were accepted"
    );
}

#[test]
fn the_mqtt_codec_survives_mutated_input() {
    fuzz_with_mutations("mqtt", targets::mqtt::run);
}

#[test]
fn shadows_survive_mutated_requests() {
    fuzz_with_mutations("shadow", targets::shadow::run);
}

#[test]
fn record_decoding_survives_mutated_input() {
    fuzz_with_mutations("records", targets::records::run);
}

#[test]
fn topic_indexes_survive_mutated_input() {
    fuzz_with_mutations("topics", targets::topics::run);
}

#[test]
fn policies_survive_mutated_input() {
    fuzz_with_mutations("policy", targets::policy::run);
}

#[test]
fn mutated_sql_is_rejected_or_evaluated() {
    fuzz_with_mutations("rules", targets::rules::run);
}

#[test]
fn a_mutated_query_is_rejected_or_stays_in_its_scope() {
    fuzz_with_mutations("queries", targets::queries::run);
}

#[test]
fn profiles_survive_mutated_specs_and_messages() {
    fuzz_with_mutations("profiles", targets::profiles::run);
}

#[test]
fn the_device_import_survives_mutated_files() {
    fuzz_with_mutations("device_import", targets::device_import::run);
}
