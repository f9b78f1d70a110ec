//! Anchors and numbers in YAML files.

use super::document::number_format_warnings;
use super::*;

#[test]
fn one_anchor_can_be_shared_by_thousands_of_resources() {
    let first = "items:\n- {kind: site, name: s, spec: &shop {zones: [{name: floor}]}}\n";
    let others = (0..3_000).map(|n| format!("- {{kind: site, name: s{n}, spec: {{<<: *shop}}}}\n"));
    let file = first.to_owned() + &others.collect::<Vec<_>>().concat();
    let sites = read(file.as_bytes(), Format::Yaml).unwrap();
    assert_eq!((sites.len(), &sites[3_000].spec), (3_001, &sites[0].spec));
}

#[test]
fn a_number_that_loses_its_spelling_gets_a_warning() {
    let file = "same: [2.1, -5, 0012, \"2.10\", 1.2.3, 10m, 1.0]\nfirmware: 2.10\nother: [+15550100, 0x1F, 1e3]\n";
    let warnings = number_format_warnings(file.as_bytes(), Format::Yaml);
    assert_eq!(warnings.len(), 4, "{warnings:?}");
    assert!(
        warnings[0].starts_with("line 2: YAML reads `2.10` as the number 2.1."),
        "{warnings:?}"
    );
}
