//! `umbel config reference`: prints every key with its type, default, environment variable and
//! description as Markdown. The output is `docs/configuration.md`.

use std::fmt::Write as _;

use toml::{Table, Value};

use super::{
    raw::{Raw, SECTIONS, is_section},
    schema::{Key, SectionSchema},
};

const HEAD: &str = "# Configuration

This page lists every key of the file that `umbel node --config FILE` reads. It is the output of `umbel config reference`.

* The file is TOML. An omitted key has its default value. An unknown key is an error. Start from
  [`node/deploy/umbel.toml`](../node/deploy/umbel.toml), which the Debian package installs as `/etc/umbel/umbel.toml`.
* An environment variable overrides the file: `UMBEL__MQTT__MAX_CONNECTIONS=50000`. Lists of tables (`[[listener]]`,
  `[[user]]`) can only be written in the file.
* Without a file, the node has one listener: plain MQTT on 127.0.0.1:1883, open to every client on the machine.
* A *time* is a string such as `\"250ms\"`, `\"30s\"`, `\"10m\"`, `\"1h\"`, `\"7d\"`; a *size* is a number of bytes or a string such as `\"8KiB\"`, `\"64MiB\"`,
  `\"1GiB\"`; an *address:port* is `\"0.0.0.0:8883\"` or `\"[::]:8883\"`, and port 0 lets the system choose.
* `umbel config check --config FILE` validates a file as the node does at start-up, and returns the same exit code. As root it also finds files
  that the owner of the data folder cannot read.
* `umbel config show --config FILE --origin` prints the effective configuration, and where each value comes from.
* The node reloads the files of `[tls]` when they change, and on SIGHUP (`systemctl reload umbel`). All other changes need a restart.
";

/// Renders the reference page.
pub fn reference() -> String {
    let mut page = HEAD.to_owned();
    let defaults = Table::try_from(Raw::default()).unwrap_or_default();
    for section in SECTIONS {
        let defaults = section.name.split('.').try_fold(&defaults, |table, name| {
            table.get(name).and_then(Value::as_table)
        });
        write_section(&mut page, section, defaults);
    }
    page
}

fn write_section(page: &mut String, section: &SectionSchema, defaults: Option<&Table>) {
    let mut write_line =
        |text: &str| writeln!(page, "{text}").expect("writing to a String cannot fail");
    let name = section.name;
    let heading = if section.is_list {
        format!("[[{name}]]")
    } else {
        format!("[{name}]")
    };
    write_line(&format!(
        "\n## `{heading}`\n\n{}\n",
        join_doc_lines(section.doc)
    ));
    if section.is_list {
        write_line("| key | type | default | meaning |\n| --- | --- | --- | --- |");
    } else {
        write_line(
            "| key | type | default | variable | meaning |\n| --- | --- | --- | --- | --- |",
        );
    }

    for key in own_keys(section) {
        let kind = (key.type_name)();
        let description = join_doc_lines(key.doc).replace('|', "\\|");
        let default = default_of(key, section, defaults);
        let variable = if section.is_list {
            String::new()
        } else {
            format!(" `{}` |", env_variable(name, key.name))
        };
        write_line(&format!(
            "| `{}` | {kind} | {default} |{variable} {description} |",
            key.name
        ));
    }

    for key in section.keys.iter().filter(|key| !key.choices.is_empty()) {
        write_line(&format!("\n`{}`:\n", key.name));
        for choice in key.choices {
            write_line(&format!(
                "* `\"{}\"`: {}",
                choice.kebab_case_name(),
                join_doc_lines(choice.doc)
            ));
        }
    }
}

/// Omits nested sections, which have their own table.
fn own_keys(section: &SectionSchema) -> impl Iterator<Item = &Key> {
    let keys = section.keys.iter();
    keys.filter(move |key| !is_section(&format!("{}.{}", section.name, key.name)))
}

fn default_of(key: &Key, section: &SectionSchema, defaults: Option<&Table>) -> String {
    let default = defaults.and_then(|defaults| defaults.get(key.name));
    match (default, key.entry_default) {
        (Some(value), _) => format!("`{value}`"),
        (None, None) if section.is_list => "required".to_owned(),
        (None, None | Some("")) => "not set".to_owned(),
        (None, Some(fallback)) => format!("`{fallback}`"),
    }
}

/// Returns the environment variable that sets a key.
fn env_variable(section: &str, key: &str) -> String {
    format!("UMBEL__{section}__{key}")
        .replace('.', "__")
        .to_uppercase()
}

/// Joins the lines of a doc comment.
fn join_doc_lines(doc: &[&str]) -> String {
    let lines: Vec<_> = doc.iter().map(|line| line.trim()).collect();
    lines.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_explained() {
        let page = reference();
        for section in SECTIONS {
            assert!(!join_doc_lines(section.doc).is_empty(), "{}", section.name);
            for key in own_keys(section) {
                assert!(
                    !join_doc_lines(key.doc).is_empty(),
                    "{}.{}",
                    section.name,
                    key.name
                );
                assert!(
                    page.contains(&format!("| `{}` |", key.name)),
                    "{}",
                    key.name
                );
            }
        }
    }

    #[test]
    fn documented_choices_are_accepted() {
        let choice_keys = SECTIONS.iter().flat_map(|section| {
            let keys = section.keys.iter().filter(|key| !key.choices.is_empty());
            keys.map(move |key| (section, key))
        });
        for (section, key) in choice_keys.filter(|(section, _)| !section.is_list) {
            for choice in key.choices {
                let choice_name = choice.kebab_case_name();
                let is_list = (key.type_name)().starts_with("list");
                let value = if is_list {
                    format!("[\"{choice_name}\"]")
                } else {
                    format!("\"{choice_name}\"")
                };
                let text = format!("[{}]\n{} = {value}\n", section.name, key.name);
                assert!(toml::from_str::<Raw>(&text).is_ok(), "{text}");
            }
        }
    }
}
