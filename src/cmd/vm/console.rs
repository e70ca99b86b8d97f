//! `cairn vm console`.

use crate::cmd::Context;
use crate::cmd::session::{Session, block_on, conf};
use cairn_conf::{ClientConf, Layout};
use cairn_ha::{Incarnation, Moment, Placement, VmName};
use cairn_vm::console::socket;
use cairn_vm::run_dir::RunDir;
use cairn_wire::console::ConsoleKind;
use rustix::termios::{OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use std::io::{ErrorKind, stdin};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Stdin, stdout};
use tokio::net::UnixStream;

/// The key that ends the connection: Ctrl-].
const END: u8 = 0x1d;

/// Connect this terminal to the serial console of a VM; Ctrl-] ends it
#[derive(clap::Args)]
pub struct Args {
    /// Name of the VM
    name: VmName,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (conf, name) = (conf(context)?, &args.name);
    block_on(async {
        let session = Session::start(&conf).await?;
        let mut incarnation = session.mon.vm(name).await?.vm.placement.incarnation;
        let mut console = open(&conf, &session, name, incarnation).await?;
        eprintln!("Connected to {name}. Ctrl-] ends the connection.");
        let raw = isatty(stdin()).then(Raw::enter).transpose()?;
        let mut keys = tokio::io::stdin();
        while connect(console, &mut keys).await? == End::Closed {
            let placement = session.mon.vm(name).await.map(|vm| vm.vm.placement);
            let Some(next) = placement.ok().filter(|next| has_migrated(next, incarnation)) else {
                eprint!("\r\nThe VM has ended.");
                break;
            };
            incarnation = next.incarnation;
            console = open(&conf, &session, name, incarnation).await?;
        }
        drop(raw);
        eprintln!();
        Ok(())
    })
}

/// Whether the guest of an incarnation lives on in a newer one.
fn has_migrated(placement: &Placement, from: Incarnation) -> bool {
    placement.incarnation != from
        && placement.occupies().is_some()
        && placement.timeline.iter().any(|(_, moment)| matches!(moment, Moment::TakenOver(_)))
}

async fn open(
    conf: &ClientConf,
    session: &Session,
    name: &VmName,
    incarnation: Incarnation,
) -> anyhow::Result<UnixStream> {
    match here(conf, incarnation).await {
        Some(console) => Ok(console),
        None => Ok(session.mon.console(name, ConsoleKind::Serial).await?),
    }
}

/// Connects to a VM that runs on this machine. That works without its mgr.
async fn here(conf: &ClientConf, incarnation: Incarnation) -> Option<UnixStream> {
    // Through a link such as /etc/cairn/cairn.toml.
    let file = std::fs::canonicalize(&conf.path).ok()?;
    let run = RunDir::new(&RunDir::parent(&Layout::new(file.parent()?)), incarnation);
    UnixStream::connect(socket(&run, ConsoleKind::Serial)).await.ok()
}

#[derive(PartialEq)]
enum End {
    /// By the VM's process.
    Closed,
    /// By the user.
    Detached,
}

async fn connect(console: UnixStream, keys: &mut Stdin) -> anyhow::Result<End> {
    let (mut output, mut input) = console.into_split();
    let show = async {
        match tokio::io::copy(&mut output, &mut stdout()).await {
            // A process that ends with unread keys resets the connection.
            Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error.into()),
            _ => Ok(End::Closed),
        }
    };
    let take = async {
        let mut read = [0; 1024];
        loop {
            let len = keys.read(&mut read).await?;
            let typed = read[..len].iter().take_while(|&&key| key != END).count();
            let is_closed = input.write_all(&read[..typed]).await.is_err();
            if typed < len {
                return Ok(End::Detached);
            }
            if len == 0 || is_closed {
                // The output goes on, or has its last bytes still to show.
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        ended = show => ended,
        ended = take => ended,
    }
}

/// The terminal passes on all keys, until this is dropped.
struct Raw(Termios);

impl Raw {
    fn enter() -> anyhow::Result<Raw> {
        let before = tcgetattr(stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw)?;
        Ok(Raw(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // There is nothing left to do if this fails.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}
