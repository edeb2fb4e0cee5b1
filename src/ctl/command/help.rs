//! The layout of `--help`: commands under headings, and global options in a topic of their own.
use clap::Command;

/// The top-level commands, in the order of `isxctl --help`.
pub(crate) const GROUPS: [(&str, &[&str]); 9] = [
    ("Getting started", &["dev", "demo", "context"]),
    (
        "Data",
        &[
            "entity", "campaign", "profile", "batch", "activity", "handler", "workflow", "request",
        ],
    ),
    ("Services and schemas", &["service", "schema", "index", "client"]),
    ("Monitoring", &["status", "top", "heat", "metrics", "events", "console"]),
    ("Troubleshooting", &["health", "why", "doctor", "slow", "explain"]),
    (
        "Cluster management",
        &[
            "cluster",
            "config",
            "node",
            "shard",
            "replica",
            "rebalance",
            "rule",
            "quota",
            "router",
            "op",
            "plan",
            "upgrade",
        ],
    ),
    (
        "Backup and recovery",
        &["undo", "backup", "restore", "recover", "standby"],
    ),
    ("Security", &["user", "cert", "token", "audit"]),
    (
        "Tools",
        &["bench", "simulate", "container", "completion", "man", "version"],
    ),
];

const GLOBAL_OPTIONS: &str = "For global options, such as --context, --output and --yes, see `isxctl help options`.";

/// The start of every help template: description, usage, examples.
const HEAD: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}";

/// The command tree for printing help. Completion uses the original tree, because it omits hidden options.
pub(super) fn laid_out(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let width = root
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or(0);
    let mut template = HEAD.to_owned();
    for (heading, names) in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        template.push('\n');
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
        .mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg })
        .mut_subcommands(with_footer)
}

fn with_footer(command: Command) -> Command {
    let footer = match command.get_after_help() {
        Some(own) => format!("{own}\n\n{GLOBAL_OPTIONS}"),
        None => GLOBAL_OPTIONS.to_owned(),
    };
    command
        .help_template(format!("{HEAD}{{all-args}}{{after-help}}"))
        .after_help(footer)
        .mut_subcommands(with_footer)
}

/// The text of `isxctl help options`.
pub(super) fn global_options(root: Command) -> String {
    root.disable_help_flag(true)
        .disable_version_flag(true)
        .help_template("Global options can appear anywhere on the command line.\n\n{options}")
        .render_long_help()
        .to_string()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::command::Cli;

    fn help(line: &str) -> String {
        Cli::read(line.split(' ')).expect_err("help").to_string()
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        let text = help("isxctl --help");
        for name in commands {
            assert_eq!(text.matches(&format!("\n  {name} ")).count(), 1, "{name}: {text}");
        }
    }

    #[test]
    fn a_subcommand_shows_its_own_options_and_refers_to_the_global_ones() {
        for line in [
            "isxctl campaign put --help",
            "isxctl entity SERVICE put -h",
            "isxctl help profile put",
        ] {
            let text = help(&line.replace("SERVICE", "box"));
            assert!(
                text.contains("--if-version") && text.contains("For global options"),
                "{text}"
            );
            assert!(!text.contains("--no-pager"), "{text}");
        }
    }

    #[test]
    fn every_global_option_is_documented_and_completed() {
        let (root, text) = (Cli::command(), global_options(Cli::command()));
        let line = ["isxctl", "node", "list", "--"].map(Into::into).to_vec();
        let offered = clap_complete::engine::complete(&mut Cli::command(), line, 3, None).expect("candidates");
        for long in root.get_arguments().filter_map(clap::Arg::get_long) {
            let flag = format!("--{long}");
            assert!(text.contains(&flag), "{flag}: {text}");
            assert!(
                offered.iter().any(|candidate| candidate.get_value() == flag.as_str()),
                "{flag}"
            );
        }
    }
}
