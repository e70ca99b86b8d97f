//! Checks that each command is an action with a route, or that there is a reason.

use crate::Cli;
use cairn_admin::catalog::ALL;
use clap::{Command, CommandFactory};

/// Last words of commands that change nothing.
const READS: &str = "ls show info status health watch versions tree df du diff children disks why whatif log safe-to-stop \
    ls-unfound history top export export-diff signers get interfaces host slow-ops report";

/// Other commands that are no actions, with their subcommands.
const EXCEPTIONS: [(&[&str], &str); 8] = [
    (&["crush", "store", "metrics", "generate", "image merge-diff"], "they need no cluster"),
    (&["up", "down", "dev", "daemon", "node run", "vm run"], "they start and stop processes of this machine"),
    (
        &["node init", "node join", "node rejoin", "mon rebuild", "auth recover", "encryption unlock"],
        "they run while this machine has no monitors to ask",
    ),
    (&["node invite", "auth replace-authority"], "they change only the authority's files"),
    (&["ui", "nbd", "vhost", "vm console", "backup serve"], "they serve or connect until they are stopped"),
    (&["node shell"], "only who has the machine may turn it on"),
    (&["object", "bench"], "they are clients that read and write data"),
    (&["upgrade"], "it restarts the processes that serve the API"),
];

fn leaves(command: &Command, path: &str) -> Vec<String> {
    let below =
        command.get_subcommands().flat_map(|sub| leaves(sub, format!("{path} {}", sub.get_name()).trim()));
    below.chain((!command.is_subcommand_required_set()).then(|| path.to_owned())).collect()
}

#[test]
fn every_change_is_an_action() {
    let commands = leaves(&Cli::command(), "");
    let is_below = |command: &str, group: &str| format!("{command} ").starts_with(&format!("{group} "));
    let exceptions = || EXCEPTIONS.iter().flat_map(|(groups, _)| groups.iter());
    let unknown = commands.iter().filter(|command| {
        !ALL.iter().any(|action| action.command == *command)
            && !READS.split(' ').any(|word| command.rsplit(' ').next() == Some(word))
            && !exceptions().any(|group| is_below(command, group))
    });
    assert_eq!(unknown.collect::<Vec<_>>(), [""; 0]);
    for name in ALL.iter().map(|action| &action.command).chain(exceptions()) {
        assert!(commands.iter().any(|command| is_below(command, name)), "{name} is no command");
    }
}

#[test]
fn only_actions_on_the_callers_files_lack_a_route() {
    let local: Vec<_> =
        ALL.iter().filter(|action| action.no_route.is_some()).map(|action| action.command).collect();
    assert_eq!(
        local,
        [
            "auth rotate",
            "mon add",
            "peer invite",
            "image pull",
            "image import",
            "image import-diff",
            "vm import"
        ]
    );
}
