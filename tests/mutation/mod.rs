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
mod seeds;

use mutate::Mutator;
use umbel_tests::sized;

fn fuzz_with_mutations(target: fn(&[u8]) -> bool, seeds: &[Vec<u8>], dictionary: &[&[u8]]) {
    let mut mutator = Mutator::new(0x5eed, seeds, dictionary);
    for seed in seeds {
        assert!(
            target(seed),
            "a seed was rejected: {}",
            String::from_utf8_lossy(seed)
        );
    }

    let inputs = sized(30_000, 100_000);
    let mut accepted = 0;
    for _ in 0..inputs {
        let input = mutator.next();
        if target(&input) {
            accepted += 1;
            mutator.keep(input);
        }
    }

    // With fewer, the test would exercise only input validation.
    assert!(
        accepted >= inputs / 100,
        "only {accepted} inputs were accepted"
    );
}

#[test]
fn the_mqtt_codec_survives_mutated_input() {
    fuzz_with_mutations(targets::mqtt::run, &seeds::mqtt(), seeds::MQTT_WORDS);
}

#[test]
fn shadows_survive_mutated_requests() {
    fuzz_with_mutations(targets::shadow::run, &seeds::shadow(), seeds::SHADOW_WORDS);
}

#[test]
fn record_decoding_survives_mutated_input() {
    fuzz_with_mutations(
        targets::records::run,
        &seeds::records(),
        seeds::RECORD_WORDS,
    );
}

#[test]
fn topic_indexes_survive_mutated_input() {
    fuzz_with_mutations(targets::topics::run, &seeds::topics(), seeds::TOPIC_WORDS);
}

#[test]
fn policies_survive_mutated_input() {
    fuzz_with_mutations(targets::policy::run, &seeds::policy(), seeds::POLICY_WORDS);
}

#[test]
fn mutated_sql_is_rejected_or_evaluated() {
    let seeds = [
        "SELECT a * 1.5 % 7 AS x.y, topic(2) AS t, * FROM 'a/+' WHERE a > 1 AND NOT c",
        "SELECT CASE a WHEN 2 THEN [upper(s)] ELSE {'k': round(a)} END AS x",
        "SELECT VALUE (SELECT substring(v, 1) AS w FROM b WHERE v IN ['é'])",
        "SELECT regexp_replace(s, '(?i)([^a-c]|b{1,3})*$', '$1') /* x */ WHERE a IN (1, 2) -- y",
    ];
    let payload = r#"{"a":2e0,"b":[{"v":"é"}],"c":false,"s":"\n"}"#;
    let seeds = seeds.map(|sql| format!("{sql}\n{payload}").into_bytes());
    fuzz_with_mutations(
        targets::rules::run,
        &seeds,
        &[b"(", b"'", b"e999", b" / 0", b"-"],
    );
}

#[test]
fn a_mutated_query_is_rejected_or_stays_in_its_scope() {
    let seeds = [
        r#"type:lamp* AND NOT (tags.floor:"a b" OR site:hq)"#,
        "firmware>=1.2 AND state:online",
    ];
    fuzz_with_mutations(
        targets::queries::run,
        &seeds.map(Vec::from),
        &[
            b"(",
            b")",
            b"\"",
            b"\\",
            b" OR ",
            b":(a,b)",
            b" last_seen<now-1h",
        ],
    );
}

#[test]
fn profiles_survive_mutated_specs_and_messages() {
    let seeds = [
        "tele/a/SENSOR\n{\"T\":{\"c\":1.5e3,\"on\":true}}",
        "m/a\n{\"v\":2}\nkind: profile\nname: p\nspec:\n  messages:\n  - {topics: ['m/{device}'], shadow: {v: '{/v or /w}'}}",
    ];
    fuzz_with_mutations(
        targets::profiles::run,
        &seeds.map(Vec::from),
        &[b"{", b"/", b"e999", b"null"],
    );
}

#[test]
fn the_device_import_survives_mutated_files() {
    let seeds = [
        "id,type,tags.floor\nlamp-1,lamp,2\nlamp-2,,\"a,\"\"b\"\"\"\n",
        "\u{feff}Inventory\r\nDevice ID;Room\r\nlamp-1;é\r\n",
    ];
    fuzz_with_mutations(
        targets::device_import::run,
        &seeds.map(Vec::from),
        &[
            b"\"",
            b"\n",
            b"\r",
            b"\t",
            b"NULL",
            b"-----BEGIN",
            b"\xff\xfe",
        ],
    );
}
