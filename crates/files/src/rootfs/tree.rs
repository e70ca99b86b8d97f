//! Turns the entries of an archive into commands of debugfs, without I/O.
//!
//! Names are untrusted. Each stays one quoted word of one line, and no path leads through a link.

use anyhow::{bail, ensure};
use std::collections::BTreeMap;

/// debugfs splits lines of more than 8191 bytes. A line has at most two paths, which quoting may double.
const PATH_LEN_MAX: usize = 1536;
const NAME_LEN_MAX: usize = 255;
pub const ENTRIES_MAX: usize = 1 << 20;
/// Memory for all paths, in bytes.
const PATHS_LEN_MAX: usize = 128 << 20;
const LINKS_MAX: u16 = 65_000;

pub enum Kind<'a> {
    Directory,
    /// With the path of a temporary file that has its content.
    File(&'a str),
    Symlink(&'a [u8]),
    HardLink(&'a [u8]),
    Fifo,
}

#[derive(Default)]
pub struct Attributes {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub mtime: u64,
    /// Names of extended attributes, with the paths of temporary files that have their values.
    pub extended: Vec<(Vec<u8>, String)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Node {
    Directory,
    /// With its index in `Tree::links`.
    Other(usize),
}

pub struct Tree {
    nodes: BTreeMap<Vec<u8>, Node>,
    links: Vec<u16>,
    paths_len: usize,
    pub commands: Vec<u8>,
}

fn check(text: &[u8]) -> anyhow::Result<()> {
    ensure!((1..=PATH_LEN_MAX).contains(&text.len()), "a path must have 1 to {PATH_LEN_MAX} bytes");
    ensure!(!text.iter().any(u8::is_ascii_control), "a name has a control character");
    Ok(())
}

/// Such as `/usr/bin`. The root is empty.
fn absolute(path: &[u8]) -> anyhow::Result<Vec<u8>> {
    check(path)?;
    let mut whole = Vec::new();
    for name in path.split(|byte| *byte == b'/').filter(|name| !matches!(name, [] | [b'.'])) {
        ensure!(name != b"..", "its path has '..'");
        ensure!(name.len() <= NAME_LEN_MAX, "a name has more than {NAME_LEN_MAX} bytes");
        whole.push(b'/');
        whole.extend(name);
    }
    Ok(whole)
}

impl Tree {
    pub fn new() -> Tree {
        let nodes = [&b""[..], b"/lost+found"].map(|path| (path.to_vec(), Node::Directory)).into();
        Tree { nodes, links: Vec::new(), paths_len: 0, commands: Vec::new() }
    }

    pub fn has(&self, path: &str) -> bool {
        self.nodes.contains_key(path.as_bytes())
    }

    pub fn add(&mut self, path: &[u8], kind: &Kind<'_>, attributes: &Attributes) -> anyhow::Result<()> {
        let path = absolute(path)?;
        for parent in (1..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[..at]) {
            match self.nodes.get(parent) {
                Some(Node::Directory) => {}
                Some(_) => bail!("it is below a link or a file"),
                None => self.create(parent, &Kind::Directory)?,
            }
        }
        match (self.nodes.get(&path), kind) {
            (Some(Node::Directory), Kind::Directory) => {}
            (Some(_), _) => bail!("it is in the archive twice"),
            (None, _) => self.create(&path, kind)?,
        }
        let format = match kind {
            Kind::HardLink(_) => return Ok(()),
            Kind::Directory => 0o040_000,
            Kind::File(_) => 0o100_000,
            Kind::Symlink(_) => 0o120_000,
            Kind::Fifo => 0o010_000,
        };
        let path = if path.is_empty() { b"/" } else { &path[..] };
        let Attributes { mode, uid, gid, mtime, extended } = attributes;
        self.set(path, "mode", format | (mode & 0o7777));
        self.set(path, "mtime", format!("@{}", (*mtime).min(i32::MAX as u64)));
        for (field, id) in [("uid", uid), ("gid", gid)].into_iter().filter(|(_, id)| **id != 0) {
            self.set(path, field, id);
        }
        for (name, value) in extended {
            check(name)?;
            self.command("ea_set", &[b"-f", value.as_bytes(), b"--", path, name]);
        }
        Ok(())
    }

    fn create(&mut self, path: &[u8], kind: &Kind<'_>) -> anyhow::Result<()> {
        self.paths_len += path.len();
        ensure!(
            self.nodes.len() < ENTRIES_MAX && self.paths_len <= PATHS_LEN_MAX,
            "the archive has more than {ENTRIES_MAX} entries or {} MiB of paths",
            PATHS_LEN_MAX >> 20
        );
        let (parent, name) =
            path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1));
        // Some commands take only a name. Others would read a bare `<2>` as the number of an inode.
        let relative = &[b"./", name].concat();
        self.command("cd", &[parent]);
        let mut node = Node::Other(self.links.len());
        self.links.push(1);
        match kind {
            Kind::Directory => {
                self.command("mkdir", &[name]);
                node = Node::Directory;
            }
            Kind::File(content) => self.command("write", &[content.as_bytes(), name]),
            Kind::Fifo => self.command("mknod", &[name, b"p"]),
            Kind::Symlink(target) => {
                check(target)?;
                self.command("symlink", &[name, target]);
            }
            Kind::HardLink(target) => {
                let target = absolute(target)?;
                let Some(&Node::Other(inode)) = self.nodes.get(&target) else {
                    bail!("it is a hard link to no earlier file")
                };
                ensure!(self.links[inode] < LINKS_MAX, "a file has more than {LINKS_MAX} hard links");
                self.links[inode] += 1;
                // `ln` does not grow a full directory, and `mknod` does.
                self.command("mknod", &[name, b"p"]);
                self.command("rm", &[relative]);
                self.command("ln", &[&target, relative]);
                self.set(&target, "links_count", self.links[inode]);
                node = Node::Other(inode);
            }
        }
        self.nodes.insert(path.to_vec(), node);
        Ok(())
    }

    fn set(&mut self, path: &[u8], field: &str, value: impl ToString) {
        self.command("sif", &[path, field.as_bytes(), value.to_string().as_bytes()]);
    }

    fn command(&mut self, verb: &str, words: &[&[u8]]) {
        self.commands.extend(verb.as_bytes());
        for word in words {
            let quoted = word.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
            self.commands.extend([b" \"", &quoted[..], b"\""].concat());
        }
        self.commands.push(b'\n');
    }
}
