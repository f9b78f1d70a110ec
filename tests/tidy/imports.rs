//! The import rules of ARCHITECTURE.md.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use super::{dependency_graph, root, sources};

/// Each crate, and the workspace crates that it may depend on.
const ALLOWED: &[(&str, &str)] = &[
    ("storage", "core"),
    ("cluster", "core storage"),
    ("actors", "core storage"),
    ("pki", "core"),
    ("history", "core"),
    ("web", "pki"),
    ("sinks", "core web"),
    ("media", "core web"),
    ("notify", "core web"),
    ("ctl", "core pki"),
    ("mqtt", "core storage actors pki"),
    ("engine", "core storage cluster actors mqtt"),
    (
        "services",
        "core storage cluster actors mqtt engine pki history media sinks notify web",
    ),
    ("http", "core actors mqtt pki history media services macros"),
    (
        "node",
        "core storage cluster actors mqtt engine pki history media sinks web services http ctl",
    ),
    ("edge-python", "edge"),
    ("loadtest", "core testbed"),
    ("loadtest-node", "mqtt node testbed"),
    ("chaos", "core testbed"),
    (
        "sim",
        "core storage cluster actors mqtt engine chaos entropy",
    ),
    ("tests", "core testbed"),
];

type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the first segment of each path that starts with `crate::`, also in nested imports.
fn imported_modules(code: &str) -> Vec<String> {
    let first_word = |text: &str| -> String {
        let characters = text.trim_start().chars();
        characters
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut modules = Vec::new();
    for rest in code.split("crate::").skip(1) {
        modules.push(first_word(rest));
        let mut depth = 0;
        for (index, character) in rest.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            if depth <= 0 {
                break;
            }
            if depth == 1 && matches!(character, '{' | ',') {
                modules.push(first_word(rest.split_at(index + 1).1));
            }
        }
    }
    modules.retain(|module| !module.is_empty());
    modules
}

/// Returns the imports between the top-level modules of a crate, without tests and comments.
fn module_graph(folder: &str) -> Graph {
    let mut graph = Graph::new();
    for path in sources() {
        let Ok(name) = path.strip_prefix(root().join(folder)) else {
            continue;
        };
        let name = name.to_str().unwrap();
        if name.contains("tests") || name.contains("properties") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.split("mod tests {").next().unwrap().lines();
        let code: String = lines.filter_map(|line| line.split("//").next()).collect();
        let module = name.split(['/', '.']).next().unwrap();
        let imports = graph.entry(module.to_owned()).or_default();
        imports.extend(imported_modules(&code));
        imports.remove(module);
    }
    graph
}

#[test]
fn crates_depend_only_on_lower_layers() {
    for (package, dependencies) in dependency_graph() {
        let package = package.trim_start_matches("umbel-");
        let rule = ALLOWED.iter().find(|(name, _)| *name == package);
        for used in dependencies
            .iter()
            .filter_map(|name| name.strip_prefix("umbel-"))
        {
            let is_allowed =
                rule.is_some_and(|(_, names)| names.split(' ').any(|name| name == used));
            assert!(is_allowed || package == "fuzz", "{package} uses {used}");
        }
    }
}

#[test]
fn core_has_no_import_cycle_and_its_base_imports_no_feature() {
    let mut graph = module_graph("core/src");
    assert!(graph["catalog"].contains("rollouts"), "{graph:?}");
    for used in &graph["base"] {
        assert!(!graph.contains_key(used), "base imports {used}");
    }
    while !graph.is_empty() {
        let remaining: BTreeSet<String> = graph.keys().cloned().collect();
        graph.retain(|_, imports| !imports.is_disjoint(&remaining));
        assert!(graph.len() < remaining.len(), "import cycle in {graph:?}");
    }
}

#[test]
fn the_http_api_and_the_aws_api_do_not_import_each_other() {
    let graph = module_graph("node/http/src");
    assert!(!graph["api"].contains("aws"));
    assert!(!graph["aws"].contains("api"));
}

#[test]
fn a_feature_has_at_most_one_folder_in_each_layer() {
    const LAYERS: [&str; 6] = [
        "core/src",
        "actors/src",
        "node/services/src",
        "node/http/src/api",
        "node/http/src/aws",
        "node/ctl/src/commands",
    ];
    const FEATURES: [&str; 5] = ["rollouts", "alerts", "certificates", "sites", "events"];
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
        for feature in FEATURES {
            if let Some((layer, _)) = name.split_once(&format!("/{feature}/")) {
                let is_allowed = LAYERS.contains(&layer) || layer.contains("tests");
                assert!(is_allowed, "{name} is outside the folders of {feature}");
            }
        }
    }
}

/// A thread would make a run of the simulation depend on the scheduler.
#[test]
fn simulated_crates_use_the_spawn_blocking_of_storage() {
    let crates = [
        "cluster/src",
        "actors/src",
        "node/mqtt/src",
        "node/engine/src",
    ];
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
        if crates.iter().any(|folder| name.starts_with(folder)) && !name.contains("tests") {
            let text = fs::read_to_string(&path).unwrap();
            let mut imports = text.split("use tokio::").skip(1);
            let is_imported =
                imports.any(|rest| rest.split(';').next().unwrap().contains("spawn_blocking"));
            let is_called =
                text.contains("task::spawn_blocking") || text.contains(".spawn_blocking");
            assert!(!is_imported && !is_called, "{name}");
        }
    }
}
