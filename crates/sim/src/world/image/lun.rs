//! A client as the owner of an iSCSI target: the target's core serves an image to one initiator.
//!
//! The simulation in `crates/iscsi` has the races of initiators, over a model of the OSDs. This one has the real OSDs.

#[allow(dead_code, reason = "the tests of the target use the rest")]
#[path = "../../../../iscsi/tests/all/initiator.rs"]
mod initiator;

use super::super::client::BLOCK_BYTES;
use super::io::SimIo;
use cairn_client::ObjectIo;
use cairn_client::image::{Image, ImageError, LockPolicy, OpenMode, Piece};
use cairn_core::{Core, Now};
use cairn_iscsi::scsi::Reservations;
use cairn_iscsi::target::{Effect, Event, Io, Outcome, Target};
use initiator::{CHECK_CONDITION, Command, GOOD, REGISTER, Reply, UNIT_ATTENTION};
use std::time::Duration;

const BINDING: [u8; 16] = [1; 16];
const SECTORS: u64 = BLOCK_BYTES / 512;

struct Owner<'a> {
    io: &'a SimIo,
    image: &'a Image<SimIo>,
    core: Target,
    effects: Vec<Effect>,
    commands: u32,
}

impl Owner<'_> {
    fn tell(&mut self, event: Event) {
        self.core.handle(Now { steady: self.io.now(), ..Now::default() }, event, &mut self.effects);
    }

    async fn execute(&self, io: Io) -> Result<Outcome, ImageError> {
        match io {
            Io::Read { offset, len } => {
                let pieces = self.image.read(offset, len.into()).await?;
                return Ok(Outcome::Data(vec![Piece::concat(pieces).into()]));
            }
            Io::Write { offset, data } => self.image.write(offset, data).await?,
            Io::Save(reservations) => {
                self.image.set_reservations(reservations.encode(&BINDING).into()).await?
            }
            other => unreachable!("no command needs {other:?}"),
        }
        Ok(Outcome::Done)
    }

    async fn next_reply(&mut self) -> Result<Reply, ImageError> {
        loop {
            if self.effects.is_empty() {
                let due = self.core.next_wakeup().expect("a command that waits has a deadline");
                self.io.sleep(Duration::from_micros(due.0.saturating_sub(self.io.now().0))).await;
                self.tell(Event::Tick);
                continue;
            }
            match self.effects.remove(0) {
                Effect::Send(_, pdu) if let Some(reply) = Reply::of(&pdu) => return Ok(reply),
                Effect::Send(..) => {}
                // The initiator answers no pings.
                Effect::Close(..) => return Err(ImageError::Closed),
                Effect::Io(task, _, io) => {
                    let outcome = self.execute(io).await?;
                    self.tell(Event::Done(task, outcome));
                }
                Effect::Confirm(lun, asked_at) => {
                    self.image.confirm_lock().await?;
                    self.tell(Event::Confirmed(lun, asked_at));
                }
            }
        }
    }

    async fn ask(&mut self, command: &Command) -> Result<Reply, ImageError> {
        loop {
            self.tell(Event::Received(0, command.pdu(self.commands)));
            self.commands += 1;
            let reply = self.next_reply().await?;
            if (reply.status, reply.sense[0]) != (CHECK_CONDITION, UNIT_ATTENTION) {
                assert_eq!(reply.status, GOOD, "{command:?} gets {reply:?}");
                return Ok(reply);
            }
        }
    }
}

async fn take_turn(io: &SimIo, image: &Image<SimIo>, drawn: u64, block: Vec<u8>) -> Result<u64, ImageError> {
    image.acquire_lock().await?;
    let reservations = Reservations::decode(&image.reservations().await?, &BINDING).expect("what was saved");
    let mut owner = Owner { io, image, core: Target::new("iqn.t".into()), effects: Vec::new(), commands: 0 };
    owner.tell(Event::Added { lun: 0, identifier: [6; 16], physical_4k: false });
    owner.tell(Event::Opened { lun: 0, size: image.size(), reservations });
    owner.tell(Event::LoggedIn(0, initiator::agreed("i", 0)));

    let sector = drawn % (image.size() / BLOCK_BYTES) * SECTORS;
    owner.ask(&initiator::write(sector, block.clone())).await?;
    let read = owner.ask(&initiator::read(sector, SECTORS as u32)).await?;
    assert!(read.data == block, "a LUN does not return what was just written");

    let keys = owner.ask(&initiator::read_keys()).await?.data;
    let key = 1 + keys.get(8..16).map_or(0, initiator::value_of);
    owner.ask(&initiator::reserve_out(REGISTER, 0, key)).await?;
    Ok(key)
}

/// Writes a block and reads it back, and raises the registered key by one. Returns that key, which no other owner of
/// the image may get; `None` if the name now has another image.
pub async fn serve(
    io: SimIo,
    name: &str,
    id: &str,
    drawn: u64,
    block: Vec<u8>,
) -> Result<Option<u64>, ImageError> {
    let image = Image::open(&io, name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
    let key =
        if image.info().id == id { take_turn(&io, &image, drawn, block).await.map(Some) } else { Ok(None) };
    drop(image.close().await);
    key
}
