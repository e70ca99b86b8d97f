//! Writes `docs/reference/commands.md` from the program's own help, and checks that it is current.

use crate::Cli;
use clap::{Arg, Command, CommandFactory};
use std::fmt::Write;
use std::path::Path;

pub const DOCUMENT: &str = "docs/reference/commands.md";
const HEAD: &str = "\
# Commands

This page is generated from `cairn help`. [Output](output.md) has the JSON fields and the exit codes, and
[options](options.md) the longer explanations.
";

/// A cell of a table.
fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

fn meaning(argument: &Arg) -> String {
    let mut text =
        argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    if !argument.get_action().takes_values() {
        return text;
    }
    let values = argument.get_possible_values();
    let values: Vec<_> =
        values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name()).collect();
    if !values.is_empty() {
        _ = write!(text, " [values: {}]", values.join(", "));
    }
    let defaults: Vec<_> =
        argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if !defaults.is_empty() && !argument.is_hide_default_value_set() {
        _ = write!(text, " [default: {}]", defaults.join(","));
    }
    text
}

/// Only the program itself lists the options that all commands have.
fn describe(out: &mut String, command: &Command, name: &str) {
    let is_program = !name.contains(' ');
    if is_program || !command.is_subcommand_required_set() {
        let about =
            command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
        _ = write!(out, "\n## {name}\n\n{about}\n");
        let is_shown = |argument: &&Arg| {
            let is_common = argument.is_global_set() || argument.get_id() == "help";
            !argument.is_hide_set() && (is_program || !is_common)
        };
        let mut head = Some("\n| argument | meaning |\n|---|---|\n");
        for argument in command.get_arguments().filter(is_shown) {
            out.extend(head.take());
            _ = writeln!(out, "| `{}` | {} |", cell(&argument.to_string()), cell(&meaning(argument)));
        }
    }
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help") {
        describe(out, sub, &format!("{name} {}", sub.get_name()));
    }
}

#[test]
fn the_reference_has_what_the_help_says() {
    let (mut command, mut text) = (Cli::command(), HEAD.to_owned());
    command.build();
    describe(&mut text, &command, "cairn");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(DOCUMENT);
    if std::env::var("CAIRN_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::write(&path, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == text,
        "{DOCUMENT} is outdated: run this test with CAIRN_GOLDEN=write"
    );
}
