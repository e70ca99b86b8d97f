//! Checks that the command line accepts every `cairn …` command that the sources and the documents name.

use crate::Cli;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory};
use std::path::{Path, PathBuf};

/// Values for placeholders. One of them must be valid in each place.
const VALUES: [&str; 25] = [
    "0",
    "viewer",
    "vms",
    "user",
    "vms/disk1",
    "vms/disk1@monday",
    "osd.0",
    "1.0",
    "3",
    "10GiB",
    "0.5",
    "10s",
    "noout",
    "127.0.0.1:1",
    "client.admin",
    "add",
    "file",
    "active+clean",
    "session:7",
    "10.0.0.1",
    "n1=10.0.0.1",
    "iqn.1998-01.com.vmware:esx1",
    "linux",
    "cairn-join-1/10.0.0.1:12000/abababababababababababababababababababababababababababababababab/\
     1717171717171717171717171717171717171717171717171717171717171717/9ad2e565",
    "3f2a6c1e8b1d4a579c0e5d2f7b8a9c10",
];

fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let is_text = path.extension().is_some_and(|end| end == "rs" || end == "md");
        match path.is_dir() {
            true if path.file_name().is_some_and(|name| name == "target") => {}
            true => files(&path, found),
            false if is_text => found.push(path),
            false => {}
        }
    }
}

/// The text of a source file with continued strings and comments joined into one line.
fn joined(source: &str) -> String {
    let mut text = String::new();
    for line in source.lines() {
        let line = line.trim_start();
        let is_comment = line.starts_with("//");
        let line = line.trim_start_matches("///").trim_start_matches("//!").trim_start_matches("//");
        text += if is_comment { line.trim_start() } else { line };
        match text.strip_suffix('\\') {
            Some(rest) => text.truncate(rest.len()),
            None => text.push(' '),
        }
    }
    text
}

/// Quoted text that begins with `cairn `.
fn quoted(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for quote in ['`', '\''] {
        let begin = format!("{quote}cairn ");
        let parts = text.match_indices(&begin).filter_map(|(at, _)| text[at + 1..].split(quote).next());
        found.extend(parts.map(str::to_owned));
    }
    found
}

/// Lines in a document's code blocks that run cairn.
fn blocks(document: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut is_fenced = false;
    for line in document.lines() {
        is_fenced ^= line.starts_with("```");
        let line = match line.strip_prefix("    ") {
            Some(line) => line,
            None if is_fenced => line,
            None => continue,
        };
        let line = line.split("   #").next().unwrap_or_default();
        let line = line.replace("cargo run --release -- ", "cairn ").replace("cargo run -- ", "cairn ");
        commands.extend(
            line.split([';', '|', '>'])
                .map(str::trim)
                .filter(|part| part.starts_with("cairn "))
                .map(str::to_owned),
        );
    }
    commands
}

/// Commands in the first cells of the tables in `docs/reference/output.md`. They omit `cairn`, and mark optional
/// parts and choices.
fn usages(document: &str) -> Vec<String> {
    let tables = document.split("\n\n").filter(|table| !table.starts_with("| code |"));
    let cells = tables.flat_map(str::lines).filter_map(|line| line.strip_prefix("| `"));
    let cells = cells
        .map(|line| line.replace("\\|", "\u{1}"))
        .map(|line| line.split(" |").next().unwrap_or_default().to_owned());
    let usages = cells.flat_map(|cell| cell.split("`").step_by(2).map(str::to_owned).collect::<Vec<_>>());
    usages
        .filter(|usage| {
            let first = usage.split(' ').next().unwrap_or_default();
            !first.is_empty() && first.chars().all(|c| c.is_ascii_lowercase())
        })
        .map(|usage| format!("cairn {usage}"))
        .collect()
}

/// All ways to write a usage. `(a | b)` and `a|b` are choices; optional parts in `[…]` are included.
fn expand(usage: &str) -> Vec<Vec<String>> {
    let usage = usage.replace("[@", "@").replace(['[', ']', '…'], " ");
    if let Some((before, rest)) = usage.split_once('(') {
        let (choices, after) = rest.split_once(')').expect("a bracket is closed");
        let choices = choices.split('\u{1}');
        return choices.flat_map(|choice| expand(&format!("{before}{choice}{after}"))).collect();
    }
    let mut ways = vec![Vec::new()];
    for word in usage.split_whitespace() {
        // An option may follow, as in `up{option}`.
        let word = word.split_once('{').map_or(word, |(name, _)| if name.is_empty() { word } else { name });
        let choices: Vec<&str> = word.split('\u{1}').collect();
        ways = ways
            .into_iter()
            .flat_map(|way: Vec<String>| {
                choices.iter().map(move |choice| [&way[..], &[(*choice).to_owned()]].concat())
            })
            .collect();
    }
    ways
}

fn is_hole(word: &str) -> bool {
    let bare = word.trim_matches(['\'', '"']);
    let is_name = |c: char| c.is_ascii_uppercase() || matches!(c, '_' | '/' | ':' | '.' | '-' | '@' | '=');
    bare.contains(['{', '$'])
        || (bare.chars().all(is_name) && bare.contains(|c: char| c.is_ascii_uppercase()))
}

/// Checks that the command line accepts a command, or only misses arguments that the text omits.
fn is_taken(cli: &mut Command, words: &[String]) -> Result<(), String> {
    let hole = words.iter().position(|word| is_hole(word));
    let Some(hole) = hole else { return parse(cli, words) };
    let (mut words, mut first) = (words.to_vec(), None);
    for value in VALUES {
        words[hole] = value.to_owned();
        // A value that does not fit fails before the later placeholders are tried.
        match parse(cli, &words[..=hole]).and_then(|()| is_taken(cli, &words)) {
            Ok(()) => return Ok(()),
            Err(why) => _ = first.get_or_insert(why),
        }
    }
    Err(first.unwrap_or_default())
}

fn parse(cli: &mut Command, words: &[String]) -> Result<(), String> {
    let Err(error) = cli.try_get_matches_from_mut(words) else { return Ok(()) };
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand => Ok(()),
        _ => Err(error.to_string()),
    }
}

#[test]
fn every_quoted_command_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = vec![root.join("README.md")];
    for dir in ["src", "crates", "docs"] {
        files(&root.join(dir), &mut paths);
    }
    // Its texts are checked where they come from.
    paths.retain(|path| !path.ends_with(crate::command_reference::DOCUMENT));
    // Building it takes far longer than parsing a command.
    let mut cli = Cli::command();
    let (mut wrong, mut count) = (Vec::new(), 0);
    for path in paths {
        let source = std::fs::read_to_string(&path).unwrap();
        let is_document = path.extension().is_some_and(|end| end == "md");
        let mut commands = quoted(&if is_document { source.replace('\n', " ") } else { joined(&source) });
        if is_document {
            commands.extend(blocks(&source));
        }
        if path.ends_with("docs/reference/output.md") {
            commands.extend(usages(&source));
        }
        // Skip this file's own examples and abbreviated commands.
        commands.retain(|command| !command.contains('…') || path.ends_with("docs/reference/output.md"));
        for command in commands {
            for words in expand(&command) {
                count += 1;
                if let Err(why) = is_taken(&mut cli, &words) {
                    let why = why.lines().next().unwrap_or_default().to_owned();
                    wrong.push(format!(
                        "{}: {}: {why}",
                        path.strip_prefix(root).unwrap().display(),
                        words.join(" ")
                    ));
                }
            }
        }
    }
    assert!(count > 150, "only {count} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
