//! Help texts beyond what clap derives: topics, examples and other spellings. Also shell completion.

use std::fmt::Write as _;

use clap::Command;
pub use clap_complete::Shell;
use umbel_core::catalog::Kind;

/// One command line per line. A command's help shows the lines that begin with its name.
const EXAMPLES: &str = include_str!("examples.txt");
const EXAMPLES_MAX: usize = 4;

/// The commands of `umbel ctl`, by topic.
const TOPICS: [(&str, &str); 9] = [
    (
        "Devices",
        "device shadow client pool trace site group customer",
    ),
    ("Fleet changes", "command configuration rollout artifact"),
    (
        "Data",
        "stream rule sink event profile controller enrollment",
    ),
    (
        "History",
        "history changes timeline presence outages heartbeats",
    ),
    ("Alerts", "alert alert-rule channel"),
    (
        "Security",
        "certificate policy authorizer provisioning audit",
    ),
    ("Catalog", "resource apply diff"),
    ("Cluster", "status node shard cluster site-link"),
    ("Login", "login logout context"),
];

/// Hidden commands of `umbel ctl`, each with the command that replaces it.
const REPLACED: [(&str, &str); 20] = [
    ("certificates", "certificate list"),
    ("clients", "client list"),
    ("commands", "command list"),
    ("config", "configuration status"),
    ("delete", "device delete"),
    ("devices", "device list"),
    ("drain", "node drain"),
    ("edit", "device edit"),
    ("get", "resource list"),
    ("kick", "client disconnect"),
    ("nodes", "node list"),
    ("remove", "node remove"),
    ("replace-after", "cluster replace-after"),
    ("rollouts", "rollout list"),
    ("rotate-gossip-key", "cluster rotate-gossip-key"),
    ("shards", "shard list"),
    ("token", "cluster join-token"),
    ("transfer", "shard transfer"),
    ("undrain", "node undrain"),
    ("zones", "site zones"),
];

const CTL: &str = "umbel ctl";

/// Completes the help of `umbel` and all its subcommands. Parsing is not affected.
pub fn document(umbel: Command) -> Command {
    document_at(umbel, "umbel")
}

/// The completion script for a shell.
pub fn completion(shell: Shell, mut umbel: Command) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut umbel, "umbel", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

fn document_at(command: Command, path: &str) -> Command {
    let kind = Kind::parse(command.get_name());
    let command = command.after_help(examples(path)).mut_subcommands(|child| {
        let name = child.get_name();
        if let Some(new_name) = replacement(name).filter(|_| path == CTL) {
            let examples = examples(&format!("{CTL} {new_name}"));
            let child = child.mut_subcommands(|verb| verb.after_help(&examples));
            child.hide(true).after_help(examples)
        } else {
            let path = format!("{path} {name}");
            document_at(with_kind_name(child, kind), &path)
        }
    });

    if command.has_subcommands() {
        list_subcommands(command, path)
    } else {
        command
    }
}

fn replacement(name: &str) -> Option<&'static str> {
    REPLACED
        .iter()
        .find(|(old, _)| *old == name)
        .map(|(_, new)| *new)
}

/// All kinds share their verbs, so "List resources" becomes "List sites" here.
fn with_kind_name(subcommand: Command, kind: Option<Kind>) -> Command {
    let Some(kind) = kind else { return subcommand };
    let [singular, plural] = [kind.singular(), kind.plural()].map(|noun| noun.replace('-', " "));
    let about = about_text(&subcommand)
        .replace("resources", &plural)
        .replace("resource", &singular);
    subcommand.about(about)
}

fn about_text(command: &Command) -> String {
    command.get_about().map_or_default(ToString::to_string)
}

fn examples(path: &str) -> String {
    let matching = EXAMPLES.lines().filter(|line| {
        line.strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    });
    let matching: Vec<_> = matching.take(EXAMPLES_MAX).collect();
    format!("Examples:\n  {}", matching.join("\n  "))
}

/// Replaces clap's list, which has no topics and omits hidden spellings. `-h` omits those, and `--help` appends them.
///
/// Scripts that discover commands read from `Commands:` to the first empty line, so the list has none.
fn list_subcommands(command: Command, path: &str) -> Command {
    let names = command
        .get_subcommands()
        .map(|child| child.get_name().len());
    let width = names.max().unwrap_or_default();
    let row = |name: &str, text: &str| format!("\n  {name:width$}  {text}");
    let summary = |child: &Command| {
        row(
            child.get_name(),
            about_text(child).split(". ").next().unwrap_or_default(),
        )
    };

    let mut command_list = "Commands:".to_owned();
    if path == CTL {
        for (topic, names) in TOPICS {
            command_list.push_str(&heading(&command, topic));
            command_list.extend(
                names
                    .split(' ')
                    .filter_map(|name| command.find_subcommand(name))
                    .map(summary),
            );
        }
    } else {
        command_list.extend(command.get_subcommands().map(summary));
    }

    let mut alias_rows = Vec::new();
    for child in command.get_subcommands() {
        let name = child.get_name();
        let replaced = replacement(name)
            .filter(|_| child.is_hide_set())
            .map(|new| (name, new));
        let spellings = child
            .get_all_aliases()
            .map(|alias| (alias, name))
            .chain(replaced);
        alias_rows
            .extend(spellings.map(|(other, current)| row(other, &format!("See `{current}`"))));
    }
    alias_rows.sort();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}".to_owned();
    if command.get_positionals().next().is_some() {
        template.push_str("Arguments:\n{positionals}\n\n");
    }
    template.push_str("Options:\n{options}{after-help}");
    let command = command.help_template(template).before_help(&command_list);

    if alias_rows.is_empty() {
        return command;
    }
    write!(
        command_list,
        "{}{}",
        heading(&command, "Other spellings"),
        alias_rows.concat()
    )
    .expect("writing to a String cannot fail");
    command.before_long_help(command_list)
}

fn heading(command: &Command, topic: &str) -> String {
    let style = command.get_styles().get_header();
    format!("\n {style}{}{style:#}", topic.to_uppercase())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_prometheus_alerts_name_no_replaced_command() {
        let alerts = include_str!("../../../deploy/prometheus/alerts.yml");
        for (old, new) in super::REPLACED {
            for end in [' ', '`'] {
                assert!(
                    !alerts.contains(&format!("umbel ctl {old}{end}")),
                    "use `{new}`"
                );
            }
        }
    }
}
