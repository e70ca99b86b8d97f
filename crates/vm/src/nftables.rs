//! Tables of nftables that belong to this process. Nobody else can change them, `nft flush ruleset` spares them, and they
//! end with the process.
//!
//! The kernel ties such a table to the netlink socket that has created it. `nft` creates it, and this process then keeps a
//! copy of that socket. So no other process has to stay alive for the rules to hold.
//!
//! Needs: root, nftables

use crate::program::{ProgramError, RUN_MAX};
use cairn_conf::Held;
use rustix::net::{AddressFamily, sockopt::socket_domain};
use rustix::process::{PidfdGetfdFlags, Signal, pidfd_getfd};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const PROGRAM: &str = "nft";
/// `nft -i` prints nothing after a success. So this command follows, and its answer ends the output.
const LAST_COMMAND: &str = "describe meta mark";
const LAST_ANSWER: &str = "meta expression";

/// A table that lasts until it is replaced or dropped.
#[derive(Debug)]
pub struct Table {
    family: &'static str,
    name: String,
    owner: Option<Owner>,
}

impl Table {
    /// Creates nothing yet. The kernel's name of the table is `name` and a random suffix.
    pub fn new(family: &'static str, name: String) -> Table {
        Table { family, name, owner: None }
    }

    /// Replaces the sets and chains; an empty text removes the table. After an error, the former ones stay.
    ///
    /// The new rules stand before the old ones go, so no packet passes that both would drop. `contents` is the syntax of
    /// nft, with a statement on each line and without comments. It must have no text of users.
    pub async fn replace(&mut self, contents: &str) -> Result<(), ProgramError> {
        let mut owner = None;
        if !contents.is_empty() {
            let (family, name, suffix) = (self.family, &self.name, cairn_net::random_u64() as u32);
            // One line is one transaction.
            let contents = contents.replace('\n', "; ");
            let command = format!("add table {family} {name}_{suffix:08x} {{ flags owner; {contents}; }}");
            owner = Some(create(command).await?);
        }
        if let Some(former) = std::mem::replace(&mut self.owner, owner) {
            // The kernel waits until all processors have forgotten the table.
            let _ = spawn_blocking(move || drop(former)).await;
        }
        Ok(())
    }
}

/// What keeps a table in existence.
#[derive(Debug)]
#[expect(dead_code, reason = "it is only kept")]
enum Owner {
    Sockets(Vec<OwnedFd>),
    /// For systems that forbid a process to copy the descriptors of its child.
    Process(Nft),
}

/// A process that ends when it is dropped, or with its input.
#[derive(Debug)]
struct Nft(Child);

impl Drop for Nft {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn failed(source: io::Error) -> ProgramError {
    ProgramError::Run { program: PROGRAM, source }
}

async fn create(command: String) -> Result<Owner, ProgramError> {
    let (started, mut held) = oneshot::channel();
    match timeout(RUN_MAX, spawn_blocking(move || run(&command, started))).await {
        Ok(done) => done.map_err(|error| failed(error.into()))?,
        Err(elapsed) => {
            if let Ok(held) = held.try_recv() {
                // It may have ended meanwhile.
                let _ = held.signal(Signal::KILL);
            }
            Err(failed(elapsed.into()))
        }
    }
}

fn run(command: &str, started: oneshot::Sender<Held>) -> Result<Owner, ProgramError> {
    let (output, printed) = io::pipe().map_err(failed)?;
    let child = Command::new(PROGRAM)
        .arg("-i")
        // It would keep a history there.
        .env("HOME", "/nonexistent")
        .stdin(Stdio::piped())
        .stdout(printed.try_clone().map_err(failed)?)
        .stderr(printed)
        .spawn();
    let mut nft = Nft(child.map_err(|source| ProgramError::from_start(PROGRAM, "nftables", source))?);
    let _ = started.send(Held::of_child(&nft.0).map_err(failed)?);
    if let Some(input) = &mut nft.0.stdin {
        // A program that ends early says why.
        let _ = input.write_all(format!("{command}\n{LAST_COMMAND}\n").as_bytes());
    }
    read_answer(BufReader::new(output)).map_err(|why| ProgramError::Failed { program: PROGRAM, why })?;
    match netlink_sockets(&nft.0) {
        Ok(sockets) => Ok(Owner::Sockets(sockets)),
        Err(error) => {
            tracing::warn!(%error, "cannot take over a table of nftables; it lasts only as long as its `nft -i`");
            Ok(Owner::Process(nft))
        }
    }
}

/// Returns the first error. The lines after it repeat the command.
fn read_answer(output: impl BufRead) -> Result<(), String> {
    let mut last = "it ended without an answer".to_owned();
    for line in output.lines().map_while(Result::ok) {
        if let Some((_, why)) = line.split_once("Error: ") {
            return Err(why.to_owned());
        }
        if line.contains(LAST_ANSWER) {
            return Ok(());
        }
        last = line;
    }
    Err(last)
}

fn netlink_sockets(child: &Child) -> io::Result<Vec<OwnedFd>> {
    let held = Held::of_child(child)?;
    let (process, mut sockets) = (held.handle()?, Vec::new());
    // It has few files, and /proc may be that of another namespace.
    for number in 3..64 {
        match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Ok(file) if socket_domain(&file) == Ok(AddressFamily::NETLINK) => sockets.push(file),
            Ok(_) | Err(rustix::io::Errno::BADF) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if sockets.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(sockets) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nft(command: &str) -> String {
        String::from_utf8(Command::new(PROGRAM).arg(command).output().unwrap().stdout).unwrap()
    }

    #[tokio::test]
    async fn the_kernel_keeps_a_table_until_its_owner_replaces_or_drops_it() {
        // SAFETY: only this thread, and the threads and programs that it starts, get another network.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "this test needs root");
        let mut table = Table::new("inet", "test".to_owned());
        table.replace("chain first {\ncounter\n}\n").await.unwrap();
        assert!(matches!(table.owner, Some(Owner::Sockets(_))), "{table:?}");
        nft("flush ruleset");
        assert!(nft("list ruleset").contains("chain first"));

        let why = table.replace("chain second { jump nowhere; }").await.unwrap_err().to_string();
        assert!(why.starts_with("nft failed: Could not process rule"), "{why}");
        assert!(nft("list ruleset").contains("chain first"));

        table.replace(&format!("chain third {{\n{}}}", "tcp dport 22 counter\n".repeat(1000))).await.unwrap();
        let listed = nft("list ruleset");
        assert_eq!((listed.contains("chain first"), listed.matches("dport 22").count()), (false, 1000));
        drop(table);
        assert_eq!(nft("list ruleset"), "");
    }
}
