//! Repository conventions that the compiler does not check.

mod imports;
mod releases;
mod spawns;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Maximum lines per file, excluding tests. Split longer files by topic.
const LINES_MAX: usize = 600;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn files(folder: &Path, suffix: &str, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let is_generated = ["target", "node_modules", "test-results"].contains(&name.as_str());
        if path.is_dir() && !is_generated && !name.starts_with('.') {
            files(&path, suffix, paths);
        } else if name.ends_with(suffix) {
            paths.push(path);
        }
    }
}

fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    files(root(), ".rs", &mut found);
    assert!(found.len() > 50, "the sources were not found");
    found
}

/// Maps each package to its dependencies, excluding dev-dependencies.
fn dependency_graph() -> BTreeMap<String, Vec<String>> {
    let mut manifests = Vec::new();
    files(root(), "Cargo.toml", &mut manifests);
    manifests
        .into_iter()
        .filter_map(|path| {
            let manifest: toml::Table = fs::read_to_string(path).unwrap().parse().unwrap();
            let name = manifest.get("package")?.get("name")?.as_str()?.to_owned();
            let uses = manifest.get("dependencies").and_then(|d| d.as_table());
            Some((
                name,
                uses.map_or_else(Vec::new, |uses| uses.keys().cloned().collect()),
            ))
        })
        .collect()
}

#[test]
fn major_libraries_are_used_only_by_their_crates() {
    let libraries: &[(&str, &[&str])] = &[
        ("sled", &["umbel-storage"]),
        ("raft-engine", &["umbel-storage"]),
        // `core` encodes only the values of tagged fields.
        ("bincode", &["umbel-core", "umbel-storage", "umbel-cluster"]),
        ("openraft", &["umbel-cluster"]),
        ("foca", &["umbel-cluster"]),
        ("ractor", &["umbel-actors"]),
        ("rmqtt-codec", &["umbel-mqtt"]),
        ("axum", &["umbel-http"]),
        (
            "rusqlite",
            &["umbel-history", "umbel-edge", "umbel-loadtest"],
        ),
        ("rdkafka", &["umbel-sinks"]),
        ("tokio-postgres", &["umbel-sinks"]),
        ("lettre", &["umbel-notify"]),
        (
            "rumqttc",
            &[
                "umbel-node",
                "umbel-sinks",
                "umbel-edge",
                "umbel-loadtest",
                "umbel-chaos",
                "umbel-sim",
            ],
        ),
    ];
    let graph = dependency_graph();
    for (library, allowed) in libraries {
        for (package, uses) in &graph {
            let inside = allowed.contains(&package.as_str()) || package == "umbel-fuzz";
            assert!(
                inside || !uses.iter().any(|used| used == library),
                "{package} uses {library}"
            );
        }
    }
    for absent in ["tokio", "tracing", "rand", "metrics"] {
        assert!(
            !graph["umbel-core"].iter().any(|used| used == absent),
            "core uses {absent}"
        );
    }
}

#[test]
fn no_source_file_exceeds_the_line_limit() {
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        let is_test = path.components().any(|part| {
            let part = part.as_os_str();
            part == "tests" || part == "tests.rs" || part == "suite.rs" || part == "benches"
        });
        let code = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        let lines = code.lines().count();
        assert!(
            is_test || lines <= LINES_MAX,
            "{} has {lines} lines",
            path.display()
        );
    }
}

#[test]
fn every_metric_name_follows_the_convention() {
    for path in sources().iter().filter(|path| path.ends_with("metrics.rs")) {
        let text = fs::read_to_string(path).unwrap();
        for name in text.split('"').filter(|part| part.starts_with("umbel_")) {
            let fits = name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
            assert!(fits, "{}: {name}", path.display());
        }
    }
}

/// Collects the text from each occurrence of `prefix` to the next quote, in the sources that `includes`
/// selects.
fn collect_literals(prefix: &str, includes: impl Fn(&Path) -> bool) -> BTreeSet<String> {
    let texts = sources().into_iter().filter(|path| includes(path));
    let texts: Vec<String> = texts.map(|p| fs::read_to_string(p).unwrap()).collect();
    let names = texts.iter().flat_map(|text| text.split(prefix).skip(1));
    names
        .filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()))
        .collect()
}

/// F7: a crash point proves nothing unless a test triggers it.
#[test]
fn chaos_tests_cover_every_crash_point() {
    let points = collect_literals(concat!("crash::", "point(\""), |_| true);
    let mut covered =
        collect_literals("    \"", |path| path.ends_with("chaos/src/crash_points.rs"));
    // Only a scrub reaches these points, and a campaign erases nothing.
    let scrub = collect_literals("    \"", |path| {
        path.ends_with("operation/erasure_scrub.rs")
    });
    covered.extend(scrub.into_iter().filter(|name| name.contains(".rewrite.")));
    assert_eq!(points, covered);
    assert!(points.len() >= 40, "{points:?}");
}

/// A code like F16, G2 or T33: one of three letters and one or two digits.
fn is_code(word: &str) -> bool {
    let mut characters = word.chars();
    let is_kind = characters
        .next()
        .is_some_and(|c| matches!(c, 'F' | 'G' | 'T'));
    let digits = characters.as_str();
    // `T00` is midnight in a date.
    is_kind
        && !digits.starts_with('0')
        && matches!(digits.len(), 1 | 2)
        && digits.bytes().all(|b| b.is_ascii_digit())
}

/// Codes in the comments, messages and test names of a source.
fn codes(text: &str) -> BTreeSet<String> {
    // Ignore path segments: `Type::F32` is a float.
    let text = &text.replace("::", "_");
    let from_text = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let functions = text.lines().filter_map(|line| line.split_once("fn "));
    let from_names = functions.flat_map(|(_, name)| name.split('_').map(str::to_uppercase));
    from_text
        .map(ToOwned::to_owned)
        .chain(from_names)
        .filter(|word| is_code(word))
        .collect()
}

#[test]
fn each_code_of_a_guarantee_or_fault_is_explained() {
    let manual = fs::read_to_string(root().join("docs/guarantees.md")).unwrap();
    let rows = manual.lines().filter_map(|line| line.strip_prefix("| "));
    let explained: BTreeSet<&str> = rows
        .filter_map(|row| Some(row.split_once(" |")?.0))
        .filter(|word| is_code(word))
        .collect();
    assert!(explained.len() > 30, "{explained:?}");
    let mut used = BTreeSet::new();
    for path in sources() {
        let codes = codes(&fs::read_to_string(&path).unwrap());
        for code in &codes {
            let is_known = explained.contains(code.as_str());
            assert!(is_known, "{}: {code} is not documented", path.display());
        }
        used.extend(codes);
    }
    let unused: Vec<_> = explained
        .into_iter()
        .filter(|code| !used.contains(*code))
        .collect();
    assert!(unused.is_empty(), "no test or comment mentions {unused:?}");
}

/// Returns a page's link targets, excluding external URLs.
fn links(page: &str) -> Vec<&str> {
    let behind = page.split("](").skip(1);
    let targets = behind.filter_map(|rest| Some(rest.split_once(')')?.0));
    let inside = targets.filter(|target| !target.contains("://"));
    inside.collect()
}

/// Returns the anchor of a Markdown heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let characters = title
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    characters.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn all_documentation_links_resolve() {
    let mut pages = Vec::new();
    files(root(), ".md", &mut pages);
    let mut checked = 0;
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        for link in links(&text) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => page.clone(),
                path => page.parent().unwrap().join(path),
            };
            assert!(target.exists(), "{}: {link}", page.display());
            if !heading.is_empty() {
                let target_text = fs::read_to_string(&target).unwrap();
                let mut headings = target_text.lines().filter(|line| line.starts_with('#'));
                let has_heading = headings.any(|line| anchor(line) == heading);
                assert!(has_heading, "{}: {link}", page.display());
            }
            checked += 1;
        }
    }
    assert!(checked > 20, "only {checked} links were found");
}

/// `.ci/system` runs every ignored test except those that `.config/nextest.toml` excludes by name.
#[test]
fn an_ignored_test_is_slow_or_a_system_test_or_is_listed_as_manual() {
    let config = fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
    let mut system_tests = 0;
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        for rest in text.split("\n#[ignore").skip(1) {
            let (_, function) = rest.split_once("fn ").unwrap();
            let (name, _) = function.split_once('(').unwrap();
            let is_system = rest.starts_with(" = \"system: ") || rest.starts_with(" = \"slow");
            let is_manual = config.contains(&format!("| test(/::{name}$/)"));
            assert_ne!(is_system, is_manual, "{}: {name}", path.display());
            system_tests += usize::from(is_system);
        }
    }
    assert!(system_tests > 20, "only {system_tests} were found");
}

/// Crates that are optimized for size link the generic functions that their dependencies have compiled.
#[test]
fn the_release_profile_optimizes_every_crate() {
    let text = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = text.parse().unwrap();
    let packages = &manifest["profile"]["release"]["package"];
    for (name, settings) in packages.as_table().unwrap() {
        assert_ne!(settings.get("opt-level"), Some(&0.into()), "{name}");
    }
}
