//! The TPM of a guest: swtpm, with its state in an image.
//!
//! swtpm keeps its state in a file. This process stands between it and QEMU, and copies a changed state to the image
//! before the guest gets its answer. So a failover loses nothing that the guest was told. In a migration, QEMU carries
//! the state along, with the part that a power cut would lose.

mod relay;
pub mod state;

use crate::error::StartError;
use crate::program::{ProgramError, describe_end};
use crate::qemu::command::TPM;
use crate::run_dir::RunDir;
use cairn_gateway::BlockDevice;
use cairn_gateway::nbd::UnixSocket;
use cairn_mon_api::hardware::TPM_STATE_LEN;
use cairn_sandbox::{Access, Identity, Sandbox, find};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Arc, OnceLock};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

pub const PROGRAM: &str = "swtpm";
/// swtpm's directory in that of the VM.
const DIRECTORY: &str = "swtpm";
/// swtpm's name for the permanent state.
const STATE: &str = "tpm2-00.permall";

pub struct Tpm {
    /// The state in the image, empty if unknown; `None` while another machine has the image. Each command locks it.
    saved: Mutex<Option<Vec<u8>>>,
    failure: OnceLock<String>,
}

/// Creates the only directory in which swtpm may write.
fn prepare(dir: &Path, state: &[u8], identity: &Identity) -> io::Result<()> {
    std::fs::create_dir(dir)?;
    if !state.is_empty() {
        std::fs::write(dir.join(STATE), state)?;
        identity.own(&dir.join(STATE))?;
    }
    identity.own(dir)
}

fn spawn(dir: &Path, identity: &Identity, control: OwnedFd) -> io::Result<Child> {
    let mut sandbox = Sandbox::new(identity, &find(PROGRAM)?)?;
    sandbox.allow_directory(dir, Access::Write);
    sandbox.command().args(["socket", "--tpm2", "--tpmstate", "dir=.,mode=0600"]);
    sandbox.command().args(["--ctrl", "type=unixio,clientfd=0"]).current_dir(dir).stdin(control);
    sandbox.end_with_thread();
    sandbox.spawn()
}

/// swtpm could put a link to a secret there, a pipe, or a file of any size.
async fn read_state(path: &Path) -> io::Result<Vec<u8>> {
    let file =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).await?;
    let mut state = Vec::new();
    file.take(TPM_STATE_LEN).read_to_end(&mut state).await?;
    Ok(state)
}

impl Tpm {
    /// Starts swtpm with the state that `image` has. It ends with this thread.
    pub fn start(
        run: &RunDir,
        state: &[u8],
        is_released: bool,
        image: impl BlockDevice,
    ) -> Result<Arc<Tpm>, StartError> {
        let failed = |source| ProgramError::from_start(PROGRAM, "swtpm", source);
        let (identity, dir) = (Identity::reserve().map_err(failed)?, run.file(DIRECTORY));
        prepare(&dir, state, &identity).map_err(|source| StartError::File { path: dir.clone(), source })?;
        let (socket, (control, other)) = (UnixSocket::bind(&run.file(TPM))?, relay::pair().map_err(failed)?);
        let mut child = spawn(&dir, &identity, other).map_err(failed)?;
        let path = dir.join(STATE);
        let tpm =
            Arc::new(Tpm { saved: (!is_released).then(|| state.to_vec()).into(), failure: OnceLock::new() });
        let (watched, served) = (tpm.clone(), tpm.clone());
        let watch = move || {
            match child.wait() {
                // QEMU ends it.
                Ok(status) if status.success() => {}
                status => drop(watched.failure.set(format!("swtpm {}", describe_end(status)))),
            }
            drop(identity);
        };
        std::thread::Builder::new().name(PROGRAM.to_owned()).spawn(watch).map_err(failed)?;
        tokio::spawn(async move {
            if let Err(error) = served.serve(socket, control, path, image).await {
                tracing::info!("the connection to the TPM has ended: {error}");
            }
        });
        Ok(tpm)
    }

    async fn serve(
        &self,
        socket: UnixSocket,
        mut swtpm: UnixStream,
        path: PathBuf,
        image: impl BlockDevice,
    ) -> io::Result<()> {
        let mut qemu = socket.accept().await?;
        let (mut guest, mut chip) = relay::intercept(&mut qemu, &mut swtpm).await?;
        tokio::spawn(async move { copy_bidirectional(&mut qemu, &mut swtpm).await });
        loop {
            let command = relay::read_some(&mut guest).await?;
            let mut saved = self.saved.lock().await;
            chip.write_all(&command).await?;
            let answer = relay::read_answer(&mut chip).await?;
            let save = async {
                // QEMU sends a guest only after this answer. The other machine then saves the state.
                let Some(saved) = &mut *saved else { return Ok(()) };
                let now = match read_state(&path).await {
                    // QEMU probes a new TPM before it switches it on.
                    Err(error) if error.kind() == io::ErrorKind::NotFound && saved.is_empty() => {
                        return Ok(());
                    }
                    read => read?,
                };
                if now != *saved {
                    image.write(0, state::encode(&now).into(), true).await.map_err(io::Error::other)?;
                    *saved = now;
                }
                io::Result::Ok(())
            };
            save.await.inspect_err(|error| _ = self.failure.set(format!("cannot save the TPM: {error}")))?;
            guest.write_all(&answer).await?;
        }
    }

    /// Waits for the command in progress. A released TPM does not write to its image.
    pub async fn set_released(&self, is_released: bool) {
        *self.saved.lock().await = (!is_released).then(Vec::new);
    }

    /// Why it does not work any more.
    pub fn failure(&self) -> Option<&String> {
        self.failure.get()
    }
}
