//! A login shell on a pseudo-terminal. It starts only after its audit entry is stored.

use anyhow::{Context as _, ensure};
use cairn_admin::host::shell_switch;
use cairn_admin::session::Session;
use cairn_conf::{ClientConf, Layout};
use cairn_mon_api::Request;
use cairn_mon_api::activity::ActivityCommand;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::time::sleep;

/// Time between two looks at the switch, and that for the shell to end after its hangup.
const INTERVAL: Duration = Duration::from_secs(1);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub struct Shell {
    terminal: AsyncFd<File>,
    child: Child,
    switch: PathBuf,
    trail: Trail,
}

struct Trail {
    session: Session,
    user: String,
    what: String,
}

impl Trail {
    async fn record(&self, event: &str) -> anyhow::Result<()> {
        let (who, command) = (self.user.clone(), format!("{event} {}", self.what));
        tracing::info!(user = who, command, "action");
        let entry = Request::Activity(ActivityCommand::Record { who, command, failure: None });
        self.session.mon.change(entry).await.map(drop).context("cannot write the audit log")
    }
}

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn spawn((ws_row, ws_col): (u16, u16)) -> io::Result<(AsyncFd<File>, Child)> {
    let master = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
        .open("/dev/ptmx")?;
    let (fd, size) = (master.as_raw_fd(), libc::winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
    // SAFETY: `fd` is open, `size` outlives its call, and TIOCGPTPEER returns a descriptor that nobody else owns.
    let slave = unsafe {
        checked(libc::unlockpt(fd))?;
        checked(libc::ioctl(fd, libc::TIOCSWINSZ, &raw const size))?;
        OwnedFd::from_raw_fd(checked(libc::ioctl(
            fd,
            libc::TIOCGPTPEER,
            libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC,
        ))?)
    };
    let home = std::env::home_dir().filter(|home| home.is_dir()).unwrap_or_else(|| "/".into());
    let mut command = Command::new(if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" });
    command.arg("-l").current_dir(&home).env_clear().env("HOME", home).envs([
        ("TERM", "screen"),
        ("LANG", "C.UTF-8"),
        ("NCURSES_NO_UTF8_ACS", "1"),
        ("PATH", PATH),
    ]);
    command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
    // SAFETY: the function only makes system calls that are safe after a fork.
    unsafe {
        command.pre_exec(|| {
            // A daemon may have been started with these ignored.
            for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
                libc::signal(signal, libc::SIG_DFL);
            }
            checked(libc::setsid())?;
            checked(libc::ioctl(0, libc::TIOCSCTTY, 0)).map(drop)
        })
    };
    // SAFETY: the file owns its descriptor, and is never replaced.
    let terminal = unsafe { AsyncFd::register(master) }?;
    Ok((terminal, command.spawn()?))
}

impl Shell {
    /// `what` names it in the audit log, and `size` has rows and columns.
    pub async fn open(
        layout: &Layout,
        user: String,
        what: String,
        size: (u16, u16),
    ) -> anyhow::Result<Shell> {
        let switch = shell_switch(layout);
        ensure!(switch.exists(), "the shell is off: run `cairn node shell on` on that machine");
        let trail =
            Trail { session: Session::start(&ClientConf::load(&layout.client_conf())?).await?, user, what };
        trail.record("open").await?;
        let (terminal, child) = spawn(size).context("cannot start a shell")?;
        Ok(Shell { terminal, child, switch, trail })
    }

    /// Connects it to a socket until one of them ends, or shells are turned off.
    pub async fn serve(self, mut socket: UnixStream) -> anyhow::Result<()> {
        let (Shell { terminal, mut child, switch, trail }, (mut keys, mut screen)) = (self, socket.split());
        let output = async {
            let mut chunk = [0; 4096];
            while let len @ 1.. =
                terminal.async_io(Interest::READABLE, |mut file| file.read(&mut chunk)).await?
            {
                screen.write_all(&chunk[..len]).await?;
            }
            io::Result::Ok(())
        };
        let input = async {
            let mut chunk = [0; 4096];
            while let len @ 1.. = keys.read(&mut chunk).await? {
                let mut rest = &chunk[..len];
                while !rest.is_empty() {
                    // While this waits for a program that reads nothing, nobody notices that the peer has left.
                    let written = terminal.async_io(Interest::WRITABLE, |mut file| file.write(rest));
                    rest = &rest[tokio::time::timeout(super::SEND_TIMEOUT, written).await??..];
                }
            }
            io::Result::Ok(())
        };
        let allowed = async {
            while switch.exists() && matches!(child.try_wait(), Ok(None)) {
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            _ = output => {}
            _ = input => {}
            () = allowed => {}
        }
        drop((terminal, socket));
        let recorded = trail.record("close").await;
        sleep(INTERVAL).await;
        child.kill().and_then(|()| child.wait())?;
        recorded
    }
}
