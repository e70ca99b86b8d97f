//! Checks of texts: links and file names in documents, entries for all health codes, line lengths, and words to avoid.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// Folders that are not searched.
const SKIPPED: [&str; 4] = ["target", "golden", "data", "artifacts"];

/// Maximum length of a line of prose, as in `rustfmt.toml`. Tables and code may be wider.
const COLUMNS_MAX: usize = 110;

/// Doc comments of one word, such as "Median". Most others of this kind only repeat a name.
const ONE_WORD_COMMENTS_MAX: usize = 20;

/// Words that readers stumble over, each with a better one.
const WORDS: [(&str, &str); 10] = [
    ("mend", "fix"),
    ("mended", "fixed"),
    ("shut out", "fenced"),
    ("let in", "admitted"),
    ("taken back", "rolled back"),
    ("takes back", "rolls back"),
    ("hears of", "learns of"),
    ("heard of", "learned of"),
    ("has no say", "has no vote"),
    ("is no share", "must be 0 to 1"),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn collect(dir: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with('.') || SKIPPED.contains(&name) {
            continue;
        }
        if path.is_dir() {
            collect(&path, extension, found);
        } else if path.extension().is_some_and(|end| end == extension) {
            found.push(path);
        }
    }
}

/// Every file with this extension: its path from the root, and its text.
fn files(extension: &str) -> Vec<(String, String)> {
    let mut paths = Vec::new();
    collect(root(), extension, &mut paths);
    paths.sort();
    let file = |path: PathBuf| {
        let text = read_to_string(&path).unwrap();
        (path.strip_prefix(root()).unwrap().display().to_string(), text)
    };
    paths.into_iter().map(file).collect()
}

/// The lines of a document that are not code, each with its number.
fn prose(document: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    document.lines().enumerate().filter_map(move |(at, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence && !line.starts_with("    ")).then_some((at + 1, line))
    })
}

/// Where the links of a line lead, but for those to other sites.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://"))
}

/// What stands between backquotes.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The anchors of a document's headings, as GitHub makes them.
fn anchors(document: &str) -> BTreeSet<String> {
    let headings = prose(document).filter(|(_, line)| line.starts_with('#'));
    let anchor = |(_, heading): (usize, &str)| {
        let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    headings.map(anchor).collect()
}

#[track_caller]
fn none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{} found:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn links_between_documents_lead_somewhere() {
    let (mut wrong, mut count) = (Vec::new(), 0);
    for (name, text) in files("md") {
        for (at, line) in prose(&text) {
            for link in links(line) {
                count += 1;
                let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = match path {
                    "" => root().join(&name),
                    path => root().join(&name).parent().unwrap().join(path),
                };
                let has_anchor =
                    || read_to_string(&target).is_ok_and(|document| anchors(&document).contains(anchor));
                if !target.exists() {
                    wrong.push(format!("{name}:{at}: {link}: there is no such file"));
                } else if !anchor.is_empty() && !has_anchor() {
                    wrong.push(format!("{name}:{at}: {link}: there is no such heading"));
                }
            }
        }
    }
    assert!(count > 50, "only {count} links were found");
    none(&wrong);
}

#[test]
fn files_that_documents_name_exist() {
    let is_path = |word: &&str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '_' | '-');
        let folders = ["crates/", "src/", "tests/", "docs/"];
        word.chars().all(plain) && folders.iter().any(|folder| word.starts_with(folder))
    };
    // A document about one crate names files from there.
    let crates = std::fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path());
    let places: Vec<PathBuf> = crates.chain([root().to_owned()]).collect();
    let (mut wrong, mut count) = (Vec::new(), 0);
    for (name, text) in files("md") {
        for (at, line) in prose(&text) {
            for path in quoted(line).filter(is_path) {
                count += 1;
                if !places.iter().any(|place| place.join(path).exists()) {
                    wrong.push(format!("{name}:{at}: {path}"));
                }
            }
        }
    }
    assert!(count > 100, "only {count} paths were found");
    none(&wrong);
}

#[test]
fn operators_find_every_health_code() {
    let source = read_to_string(root().join("crates/types/src/health.rs")).unwrap();
    let codes = source.lines().filter_map(|line| line.split_once(" = \"")?.1.strip_suffix("\","));
    let codes: BTreeSet<&str> = codes.collect();
    assert!(codes.len() > 20, "{codes:?}");
    let document = read_to_string(root().join("docs/guide/operating.md")).unwrap();
    let entries: BTreeSet<&str> = document.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let missing =
        codes.difference(&entries).map(|code| format!("docs/guide/operating.md has no entry '### {code}'"));
    let unknown =
        entries.difference(&codes).map(|code| format!("docs/guide/operating.md: there is no code {code}"));
    none(&missing.chain(unknown).collect::<Vec<_>>());
}

#[test]
fn lines_of_prose_are_short() {
    let mut wrong = Vec::new();
    // Several people add to the changelog at once, and a merge would keep both forms of an entry that changed.
    // The reference of commands is generated.
    let is_wrapped = |name: &str| name != "CHANGELOG.md" && name != "docs/reference/commands.md";
    for (name, text) in files("md").iter().filter(|(name, _)| is_wrapped(name)) {
        let long = prose(text)
            .map(|(at, line)| (at, line, line.chars().count()))
            .filter(|(_, line, columns)| !line.starts_with('|') && *columns > COLUMNS_MAX);
        wrong.extend(long.map(|(at, _, columns)| format!("{name}:{at}: {columns} columns")));
    }
    none(&wrong);
}

/// Searches documents, and comments and strings in sources.
#[test]
fn texts_use_plain_words() {
    let mut wrong = Vec::new();
    // This file has the words themselves.
    for (name, text) in files("md").into_iter().chain(files("rs")).filter(|(name, _)| name != file!()) {
        let is_text = |line: &str| name.ends_with(".md") || line.contains("//") || line.contains('"');
        for (at, line) in text.lines().enumerate().filter(|(_, line)| is_text(line)) {
            let words =
                format!(" {} ", line.to_lowercase().replace(|c: char| !c.is_alphanumeric() && c != '_', " "));
            for (word, better) in WORDS.iter().filter(|(word, _)| words.contains(&format!(" {word} "))) {
                wrong.push(format!("{name}:{}: \"{word}\": write \"{better}\"", at + 1));
            }
        }
    }
    none(&wrong);
}

#[test]
fn doc_comments_say_more_than_one_word() {
    let mut found = Vec::new();
    for (name, text) in files("rs") {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let is_comment = |at: usize| lines.get(at).is_some_and(|line| line.starts_with("///"));
        for (at, line) in lines.iter().enumerate() {
            let words = line.strip_prefix("///").map(|comment| comment.split_whitespace().count());
            let is_alone = !is_comment(at + 1) && (at == 0 || !is_comment(at - 1));
            if words == Some(1) && is_alone {
                found.push(format!("{name}:{}: {line}", at + 1));
            }
        }
    }
    if found.len() > ONE_WORD_COMMENTS_MAX {
        let (count, most) = (found.len(), ONE_WORD_COMMENTS_MAX);
        panic!(
            "{count} doc comments of one word, {most} are allowed. Say what it is for:\n{}",
            found.join("\n")
        );
    }
}

/// A setting for one crate wins over the profile's, and would leave part of what users install unoptimised.
#[test]
fn a_release_build_optimises_the_whole_program() {
    let manifest = read_to_string(root().join("Cargo.toml")).unwrap();
    assert!(manifest.contains("[profile.release]\nlto = \"fat\"\ncodegen-units = 1\n"));
    assert!(!manifest.contains("[profile.release.package"));
}

/// Cargo does not find the tests of a crate with `autotests = false`, so a file that is not listed would never run.
#[test]
fn each_file_of_tests_is_listed() {
    let sources = files("rs");
    let lists = sources.iter().filter_map(|(path, text)| Some((path.strip_suffix("tests/all.rs")?, text)));
    let mut unlisted = Vec::new();
    for (folder, list) in lists {
        let tests = sources.iter().filter_map(|(path, _)| path.strip_prefix(folder)?.strip_prefix("tests/"));
        for test in tests.filter(|test| !test.trim_end_matches("/main.rs").contains('/') && *test != "all.rs")
        {
            let module = format!("mod {};", test.trim_end_matches(".rs"));
            if !list.contains(&format!("\"{test}\"")) && !list.contains(&module) {
                unlisted.push(format!("{folder}tests/all.rs does not list {test}"));
            }
        }
    }
    none(&unlisted);
}

/// What a retired level has stored is still decoded, but nothing behaves as it did then.
#[test]
fn only_codecs_and_migrations_name_a_retired_level() {
    const MAY: [&str; 10] = [
        "crates/migrate/",
        "crates/wire/",
        "crates/core/src/kit/schema",
        "crates/types/src/level.rs",
        "crates/types/src/build.rs",
        "crates/types/src/health.rs",
        "crates/mon-api/src/message.rs",
        "crates/mon/src/monitor/format.rs",
        "crates/osd/src/persist/",
        "crates/store/src/engine/reshape.rs",
    ];
    let mut wrong = Vec::new();
    for (name, text) in files("rs") {
        let is_test = name.contains("tests") || name.starts_with("crates/sim/");
        let names_one =
            ["Level::FIRST", "Level(1)", "Level(2)", "Level(3)"].iter().any(|level| text.contains(level));
        if names_one && !is_test && !MAY.iter().any(|allowed| name.starts_with(allowed)) {
            wrong.push(format!("{name} names a level below 4"));
        }
    }
    none(&wrong);
}
