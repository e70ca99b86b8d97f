//! Opens files and connects sockets for a sandboxed program, on a thread of its own. See `seccomp_unotify(2)`.
//!
//! The program can change its arguments after they were read. So the broker acts on its own copy of them, and a call that
//! it lets continue has no more rights than the program.

use crate::call::{Answer, Call, Listener};
use crate::{Access, Network, Protocol, path_of};
use rustix::fs::{Mode, OFlags, open};
use socket2::{Domain, SockAddr, Socket, Type};
use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Senders that are remembered. Then all are forgotten, and each is learnt again from its next datagram.
const SENDERS_MAX: usize = 4096;

/// A file that the program may open.
pub struct GivenFile {
    /// What the program calls it.
    pub name: PathBuf,
    pub access: Access,
    /// The file itself, if it is open already.
    pub open: Option<OwnedFd>,
}

#[derive(Default)]
pub struct Broker {
    /// Where the files and sockets with relative names are.
    pub dir: PathBuf,
    pub files: Vec<GivenFile>,
    /// Unix sockets to which the program may connect.
    pub servers: Vec<PathBuf>,
    /// Unix sockets at which it may listen.
    pub listeners: Vec<PathBuf>,
    pub network: Option<Arc<dyn Network>>,
    /// Who has sent a datagram to a port of the program, and may get an answer.
    pub senders: HashSet<SocketAddr>,
}

fn denied() -> io::Error {
    rustix::io::Errno::ACCESS.into()
}

impl Broker {
    /// Serves a program until it has ended. Afterwards, all calls that need the broker fail.
    pub fn serve(mut self, listener: &Listener) {
        while let Some(call) = listener.next() {
            let answer = match call.number() {
                libc::SYS_openat => self.open(&call),
                libc::SYS_connect => self.connect(&call),
                libc::SYS_bind => self.bind(&call),
                libc::SYS_sendto => self.send(&call),
                _ => {
                    // The program gets the same error from its own call.
                    let _ = self.learn_sender(&call);
                    Ok(Answer::Continue)
                }
            };
            call.answer(answer);
        }
    }

    fn open(&self, call: &Call<'_>) -> io::Result<Answer> {
        let Ok(name) = call.path(1) else { return Ok(Answer::Continue) };
        let flags = OFlags::from_bits_retain(call.argument(2) as u32);
        let is_meant = |file: &&GivenFile| {
            file.name == name && (file.access == Access::Write || !flags.intersects(OFlags::RWMODE))
        };
        let Some(given) = self.files.iter().find(is_meant) else { return Ok(Answer::Continue) };
        let path = given.open.as_ref().map_or_else(|| self.dir.join(name), |file| path_of(file).into());
        let kept = flags & (OFlags::RWMODE | OFlags::NONBLOCK | OFlags::DIRECT);
        let file = open(path, kept | OFlags::CLOEXEC, Mode::empty())?;
        call.add_descriptor(file, None).map(Answer::Done)
    }

    fn connect(&self, call: &Call<'_>) -> io::Result<Answer> {
        let address = call.address(1)?;
        match address.as_socket() {
            Some(to) if self.may_reach(Protocol::Tcp, to) => {
                on_socket(call, |socket| socket.connect(&address))
            }
            _ => self.replace_unix_socket(call, &address, &self.servers, Socket::connect),
        }
    }

    fn bind(&self, call: &Call<'_>) -> io::Result<Answer> {
        let address = call.address(1)?;
        match address.as_socket() {
            Some(at) if at.port() == 0 || self.may_listen(at) => {
                on_socket(call, |socket| socket.bind(&address))
            }
            _ => self.replace_unix_socket(call, &address, &self.listeners, Socket::bind),
        }
    }

    /// Gives the program a socket that is connected or bound in place of its own, if the address is one of `names`.
    fn replace_unix_socket(
        &self,
        call: &Call<'_>,
        address: &SockAddr,
        names: &[PathBuf],
        prepare: fn(&Socket, &SockAddr) -> io::Result<()>,
    ) -> io::Result<Answer> {
        let is_given = |name: &&Path| names.iter().any(|given| given == name);
        let name = address.as_pathname().map(crate::call::until_zero).filter(is_given).ok_or_else(denied)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        prepare(&socket, &SockAddr::unix(self.dir.join(name))?)?;
        call.add_descriptor(socket, Some(call.argument(0) as u32))?;
        Ok(Answer::Done(0))
    }

    fn send(&self, call: &Call<'_>) -> io::Result<Answer> {
        let to = call.address(4)?.as_socket().ok_or_else(denied)?;
        let opens_connection = call.argument(3) & libc::MSG_FASTOPEN as u64 != 0;
        let is_permitted = self.senders.contains(&to) || self.may_reach(Protocol::Udp, to);
        if is_permitted && !opens_connection { Ok(Answer::Continue) } else { Err(denied()) }
    }

    fn learn_sender(&mut self, call: &Call<'_>) -> io::Result<()> {
        let socket = call.socket()?;
        if !socket.local_addr()?.as_socket().is_some_and(|at| self.may_listen(at)) {
            return Ok(());
        }
        let (_, sender) = socket.recv_from_with_flags(&mut [], libc::MSG_PEEK | libc::MSG_DONTWAIT)?;
        if self.senders.len() >= SENDERS_MAX {
            self.senders.clear();
        }
        self.senders.extend(sender.as_socket());
        Ok(())
    }

    fn may_reach(&self, protocol: Protocol, to: SocketAddr) -> bool {
        self.network.as_ref().is_some_and(|network| network.may_reach(protocol, to))
    }

    fn may_listen(&self, at: SocketAddr) -> bool {
        self.network.as_ref().is_some_and(|network| network.may_listen(at.port()))
    }
}

/// Carries a permitted call out on the program's own socket.
fn on_socket(call: &Call<'_>, act: impl FnOnce(&Socket) -> io::Result<()>) -> io::Result<Answer> {
    match call.socket() {
        Ok(socket) => act(&socket).map(|()| Answer::Done(0)),
        // Docker forbids a copy of the descriptor.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(Answer::Continue),
        Err(error) => Err(error),
    }
}
