//! Checks that the files in `node/deploy` refer to metrics that a node exports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;

/// Labels that Prometheus adds to the series of a node.
const TARGET_LABELS: [&str; 5] = ["job", "cluster", "namespace", "service", "instance"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// Returns the path of a file in `node/deploy`.
pub fn deploy(file: &str) -> PathBuf {
    root().join("node/deploy").join(file)
}

/// A metric selector in a Prometheus expression.
#[derive(Debug)]
struct MetricSelector {
    name: String,
    /// Matchers as label, value and whether the match is exact.
    labels: Vec<(String, String, bool)>,
}

/// Extracts the selectors of all Umbel metrics from `text`.
fn parse_selectors(text: &str) -> Vec<MetricSelector> {
    let mut selectors = Vec::new();
    let mut rest = text;
    while let Some(position) = rest.find("umbel_") {
        rest = &rest[position..];
        let end = rest
            .find(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && c != '_')
            .unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);

        let matchers = after
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'))
            .map_or("", |(matchers, _)| matchers);
        let labels = matchers.split(", ").filter_map(|matcher| {
            let position = matcher.find(['=', '!'])?;
            let (label, value) = matcher.split_at(position);
            let is_exact = value.starts_with("=\"");
            let value = value.trim_start_matches(['=', '!', '~']).trim_matches('"');
            Some((label.to_owned(), value.to_owned(), is_exact))
        });

        selectors.push(MetricSelector {
            name: name.to_owned(),
            labels: labels.collect(),
        });
        rest = after;
    }
    selectors
}

/// Expressions of the dashboard.
fn panels() -> Vec<String> {
    let text = fs::read_to_string(deploy("grafana/umbel.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(dashboard["schemaVersion"], 38);

    let mut seen = BTreeSet::new();
    let mut expressions = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        assert!(seen.insert(panel["id"].as_u64()), "duplicate panel ID");
        for target in panel["targets"].as_array().into_iter().flatten() {
            assert_eq!(target["datasource"]["uid"], "${datasource}", "{target}");
            expressions.push(target["expr"].as_str().unwrap().to_owned());
        }
    }
    expressions
}

/// Expressions of the alerts.
fn alerts() -> Vec<String> {
    let text = fs::read_to_string(deploy("prometheus/alerts.yml")).unwrap();
    let mut expressions = Vec::new();
    for rule in text.split("      - ").skip(1) {
        let Some((_, expression)) = rule.split_once("expr:") else {
            continue;
        };
        let end = ["\n        for:", "\n        labels:", "\n      #"]
            .iter()
            .filter_map(|next| expression.find(next))
            .min();
        expressions.push(expression[..end.unwrap_or(expression.len())].to_owned());
    }
    assert!(expressions.len() > 20);
    expressions
}

/// Collects all metric names from string literals in the source.
fn collect_metric_names() -> BTreeSet<String> {
    let mut folders = vec![root()];
    let mut names = BTreeSet::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let is_skipped = ["node_modules", "target", "tests"].contains(&name.as_str());
            if path.is_dir() && !name.starts_with('.') && !is_skipped {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let quoted = text.split('"').filter(|part| part.starts_with("umbel_"));
                names.extend(quoted.map(str::to_owned));
            }
        }
    }
    names
}

/// Checks the label matchers of the dashboard and alerts against a metrics page. Returns the number
/// checked and the metrics missing from the page.
pub fn check_metric_labels(page: &str) -> (usize, BTreeSet<String>) {
    let names = collect_metric_names();
    // Name → the label sets of its series.
    let mut series: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in page.lines().filter(|line| line.starts_with("umbel_")) {
        let (name, labels) = line.split_once(['{', ' ']).unwrap();
        series.entry(name).or_default().push(labels);
    }

    let mut compared = 0;
    let mut unseen = BTreeSet::new();
    for expression in panels().into_iter().chain(alerts()) {
        let selectors = parse_selectors(&expression);
        assert!(
            !selectors.is_empty() || expression.contains("up{") || expression.contains("umbel:")
        );
        for MetricSelector { name, labels } in selectors {
            let base = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|suffix| name.strip_suffix(suffix))
                .unwrap_or(&name);
            assert!(names.contains(base), "unknown metric {name}: {expression}");
            let Some(label_sets) = series.get(name.as_str()) else {
                unseen.insert(base.to_owned());
                continue;
            };

            for (label, value, is_exact) in labels {
                if TARGET_LABELS.contains(&label.as_str()) {
                    continue;
                }
                // A rule has series only for groups with devices.
                let expected = if is_exact && label != "rule" {
                    format!("{label}=\"{value}\"")
                } else {
                    format!("{label}=\"")
                };
                let is_present = label_sets.iter().any(|labels| labels.contains(&expected));
                assert!(is_present, "{name} has no {expected}: {expression}");
                compared += 1;
            }
        }
    }
    (compared, unseen)
}
