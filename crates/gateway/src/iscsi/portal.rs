//! A portal: logins and discovery. It runs apart from the targets, so that nobody without a secret can delay them.

use bytes::BytesMut;
use cairn_iscsi::discovery::Discovery;
use cairn_iscsi::login::{Agreed, Directory, Login, Step};
use cairn_iscsi::pdu::{Decoded, Digests, LOGIN_DATA_LEN_MAX, Pdu, opcode};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Connections that log in or discover at a time. The address that has the most then loses its oldest.
const CONNECTIONS_MAX: usize = 1_024;
/// Pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// A session on its way to the thread of its target.
pub struct LoggedIn {
    pub(super) socket: std::net::TcpStream,
    pub(super) input: BytesMut,
    pub agreed: Agreed,
}

/// What a portal asks and tells its gateway.
pub trait Routes: Directory + Clone + Send + Sync + 'static {
    fn hand_over(&self, session: LoggedIn);

    fn note_redirect(&self, target: &str);

    fn note_refusal(&self, login: &Agreed, from: IpAddr, why: &str);
}

/// Serves a portal until the future is dropped.
pub async fn listen(listener: TcpListener, routes: impl Routes) {
    let (mut tasks, mut by_address) = (JoinSet::new(), BTreeMap::<IpAddr, VecDeque<AbortHandle>>::new());
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an iSCSI connection; retrying");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while tasks.try_join_next().is_some() {}
        by_address.retain(|_, own| {
            own.retain(|task| !task.is_finished());
            !own.is_empty()
        });
        if by_address.values().map(VecDeque::len).sum::<usize>() >= CONNECTIONS_MAX {
            let oldest = by_address.values_mut().max_by_key(|own| own.len()).and_then(VecDeque::pop_front);
            oldest.inspect(AbortHandle::abort);
        }
        let routes = routes.clone();
        by_address.entry(peer.ip()).or_default().push_back(tasks.spawn(async move {
            if let Err(error) = welcome(socket, peer.ip(), routes).await {
                tracing::debug!(%peer, %error, "an iSCSI connection ends before its login");
            }
        }));
    }
}

struct Wire {
    socket: TcpStream,
    input: BytesMut,
    digests: Digests,
}

impl Wire {
    async fn receive(&mut self) -> io::Result<Pdu> {
        loop {
            match Pdu::decode(&mut self.input, self.digests, LOGIN_DATA_LEN_MAX).map_err(io::Error::other)? {
                Decoded::Pdu(pdu) => return Ok(pdu),
                Decoded::Needs(len) => self.input.reserve(len),
            }
            if self.socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    async fn send(&mut self, pdu: &Pdu) -> io::Result<()> {
        let mut out = BytesMut::new();
        pdu.put(self.digests, &mut out);
        self.socket.write_all(&out).await
    }

    async fn log_in(&mut self, login: &mut Login, routes: &impl Routes) -> io::Result<Step> {
        loop {
            let (response, step) = login.receive(&self.receive().await?, routes);
            self.send(&response).await?;
            if step != Step::More {
                return Ok(step);
            }
        }
    }

    async fn discover(&mut self, agreed: Agreed, routes: &impl Routes) -> io::Result<()> {
        self.digests = agreed.digests;
        let mut discovery = Discovery::new(agreed);
        loop {
            let Some(response) = discovery.receive(&self.receive().await?, routes) else { continue };
            self.send(&response).await?;
            if response.header.opcode() == opcode::LOGOUT_RESPONSE {
                return Ok(());
            }
        }
    }
}

async fn welcome(socket: TcpStream, from: IpAddr, routes: impl Routes) -> io::Result<()> {
    cairn_net::tune_socket(&socket)?;
    let mut wire = Wire { socket, input: BytesMut::new(), digests: Digests::default() };
    let mut login = Login::new(cairn_net::random_bytes());
    let step = timeout(LOGIN_TIMEOUT, wire.log_in(&mut login, &routes)).await??;
    let agreed = login.agreed;
    match (step, &agreed.target) {
        (Step::Refused(why), _) => routes.note_refusal(&agreed, from, why),
        (Step::Redirected, Some(target)) => routes.note_redirect(target),
        (_, Some(_)) => {
            routes.hand_over(LoggedIn { socket: wire.socket.into_std()?, input: wire.input, agreed })
        }
        (_, None) => timeout(DISCOVERY_TIMEOUT, wire.discover(agreed, &routes)).await??,
    }
    Ok(())
}
