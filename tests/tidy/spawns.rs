//! No long-lived task or thread of a node ends unnoticed after a panic.

use std::{collections::BTreeMap, fs};

use regex::Regex;

use crate::{root, sources};

const ADVICE: &str = "start a long-lived task with `Task` or `umbel_core::supervision`, \
                      and count any other spawn in tests/tidy/spawns.txt";

#[test]
fn each_spawn_is_supervised_or_listed() {
    let in_node = Regex::new("^(storage|cluster|actors|node)/(.*/)?src/").unwrap();
    let exempt = Regex::new(r"tests|suite\.rs|/memory/|^node/(ctl|src/dev)/").unwrap();
    // The first alternative consumes the `spawn` of the task runner.
    let spawn = Regex::new(concat!(
        r"(?:Task::new\([^;]*?|\btask)\.spawn\(|",
        r"(?<call>tokio::|task::|thread::|\.)spawn(?:_on)?\(",
        r"(?<supervisor>[\s{|]*(?:move[\s{|]*)?(?:critical|run_critical|restarting)\()?",
    ))
    .unwrap();

    let mut found = BTreeMap::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        if !in_node.is_match(&name) || exempt.is_match(&name) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let unsupervised = spawn
            .captures_iter(code)
            .filter(|found| found.name("call").is_some() && found.name("supervisor").is_none());
        found.insert(name, unsupervised.count());
    }

    let lines = include_str!("spawns.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, count) = line.split_once(' ').unwrap();
        assert_eq!(found.remove(name), count.parse().ok(), "{name}: {ADVICE}");
    }
    found.retain(|_, count| *count > 0);
    assert!(found.is_empty(), "{found:?}: {ADVICE}");
}
