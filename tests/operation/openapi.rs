//! Checks the API against its `OpenAPI` description.

use std::fs;

use umbel_tests::{Node, python, schemathesis, sized};

/// Well-formed and malformed requests for every operation, by an administrator over HTTPS.
#[test]
#[ignore = "slow, system: needs Schemathesis"]
fn every_operation_answers_as_it_is_described() {
    let node = Node::with(&[("UMBEL__API__REQUESTS_PER_MINUTE", "1000000")]);
    // Use the local admin token, because Schemathesis would list and delete any other.
    let key = node.folder().join("data/state/local-admin-token");
    let key = fs::read_to_string(key).unwrap();
    let bearer = format!("Authorization: Bearer {}", key.trim());
    let phases = [
        "--phases",
        sized("examples,fuzzing", "examples,coverage,fuzzing"),
    ];
    let cases = [
        "--max-examples",
        sized("1", "4"),
        "--seed",
        "1",
        "--continue-on-failure",
    ];
    let found = schemathesis(
        &node,
        &[&["--header", &bearer], &phases[..], &cases].concat(),
    );
    assert!(found.contains("Tested: "), "{found}");
}

#[test]
#[ignore = "system: needs Java, OpenAPI Generator and Node.js"]
fn generated_clients_create_and_edit_every_kind() {
    let node = Node::with(&[("UMBEL__API__REQUESTS_PER_MINUTE", "1000000")]);
    let url = format!("http://{}", node.endpoints.http);
    let folder = node.folder().to_str().unwrap();

    let output = python("generated/check.py", &[&url, folder]);
    assert!(output.contains("ok: "), "{output}");
}
