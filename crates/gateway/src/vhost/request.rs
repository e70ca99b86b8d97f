//! A request of a guest: its checks, and the steps in which it is executed.
//!
//! The guest can change its memory at any time. So descriptors and headers are read once, and data is copied before the
//! storage computes checksums of it.

use crate::vhost::buffers::{BadBuffer, Buffers, ZEROS};
use crate::vhost::config::{CLEAR_SECTORS_MAX, Options, QUEUE_LEN_MAX, SECTOR_BYTES};
use crate::vhost::memory::Ram;
use crate::{BlockDevice, BlockInfo, IoError, Segment, Zeroing};
use virtio_bindings::virtio_blk::*;
use virtio_queue::DescriptorChain;
use vm_memory::{Bytes, GuestAddress, GuestMemory, Permissions};

/// Bytes that one step moves. Requests have no limit, since firmware ignores one and reads whole files.
pub const STEP_BYTES: u64 = 4 << 20;
/// Bytes that one step frees.
const UNMAP_STEP_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Status {
    Ok = VIRTIO_BLK_S_OK as u8,
    Failed = VIRTIO_BLK_S_IOERR as u8,
    Unsupported = VIRTIO_BLK_S_UNSUPP as u8,
}

impl From<BadBuffer> for Status {
    fn from(_: BadBuffer) -> Self {
        Status::Failed
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Kind {
    #[default]
    Read,
    Write,
    Discard,
    Zero {
        may_unmap: bool,
    },
}

#[derive(Default)]
pub struct Request {
    kind: Kind,
    /// The range of the disk that is still to do, in bytes.
    offset: u64,
    left: u64,
    data: Buffers,
    /// Bytes that were put into the buffers.
    filled: u32,
    /// A chain without an end has no status byte.
    status: Option<GuestAddress>,
}

impl Request {
    /// Reads a request. It comes with its status if it needs nothing from the disk.
    pub fn parse(
        chain: DescriptorChain<&Ram>,
        ram: &Ram,
        info: BlockInfo,
        options: &Options,
    ) -> (Request, Option<Status>) {
        let mut request = Request::default();
        let decoded = request.walk(chain, ram).and_then(|input| request.decode(input, ram, info, options));
        let status = decoded.err().or((request.left == 0).then_some(Status::Ok));
        (request, status)
    }

    /// Keeps the buffers that the device may write, and returns those that it may read.
    fn walk(&mut self, chain: DescriptorChain<&Ram>, ram: &Ram) -> Result<Buffers, Status> {
        let (mut input, mut is_ordered, mut has_output, mut ends_with_output) =
            (Buffers::default(), true, false, false);
        // The iterator just stops at a loop or a bad index.
        for descriptor in chain.take(QUEUE_LEN_MAX.into()) {
            let is_output = descriptor.is_write_only();
            is_ordered &= is_output || !has_output;
            has_output |= is_output;
            ends_with_output = is_output && !descriptor.has_next();
            if is_output { &mut self.data } else { &mut input }.push(descriptor.addr(), descriptor.len());
        }
        self.status =
            self.data.pop_byte().filter(|&at| ends_with_output && ram.check_range(at, 1, Permissions::Write));
        let is_sound = self.status.is_some() && is_ordered && input.is_in(ram) && self.data.is_in(ram);
        is_sound.then_some(input).ok_or(Status::Failed)
    }

    fn decode(
        &mut self,
        mut input: Buffers,
        ram: &Ram,
        info: BlockInfo,
        options: &Options,
    ) -> Result<(), Status> {
        let header = u128::from_le_bytes(input.read(ram)?);
        let (code, mut sector) = (header as u32, (header >> 64) as u64);
        (self.kind, self.left) = match (code, input.len(), self.data.len()) {
            (VIRTIO_BLK_T_IN, 0, len) => (Kind::Read, len),
            (VIRTIO_BLK_T_OUT, len, 0) => {
                self.data = input;
                (Kind::Write, len)
            }
            (VIRTIO_BLK_T_DISCARD | VIRTIO_BLK_T_WRITE_ZEROES, 16, 0) => {
                let range = u128::from_le_bytes(input.read(ram)?);
                let (sectors, flags) = ((range >> 64) as u32, (range >> 96) as u32);
                sector = range as u64;
                let kind = match (code, flags) {
                    _ if sectors > CLEAR_SECTORS_MAX => return Err(Status::Failed),
                    (VIRTIO_BLK_T_DISCARD, 0) => Kind::Discard,
                    (VIRTIO_BLK_T_WRITE_ZEROES, 0 | VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP) => {
                        Kind::Zero { may_unmap: flags != 0 }
                    }
                    _ => return Err(Status::Unsupported),
                };
                (kind, u64::from(sectors) * SECTOR_BYTES)
            }
            // Every completed write is durable.
            (VIRTIO_BLK_T_FLUSH, ..) => return Ok(()),
            (VIRTIO_BLK_T_GET_ID, _, len) => {
                let mut serial = options.serial.clone().into_bytes();
                serial.resize(len.min(VIRTIO_BLK_ID_BYTES.into()) as usize, 0);
                self.filled = serial.len() as u32;
                return Ok(self.data.write(ram, &serial)?);
            }
            (VIRTIO_BLK_T_IN | VIRTIO_BLK_T_OUT | VIRTIO_BLK_T_DISCARD | VIRTIO_BLK_T_WRITE_ZEROES, ..) => {
                return Err(Status::Failed);
            }
            _ => return Err(Status::Unsupported),
        };
        self.offset = sector.checked_mul(SECTOR_BYTES).ok_or(Status::Failed)?;
        let is_allowed = self.offset.checked_add(self.left).is_some_and(|end| end <= info.size_bytes)
            && (self.offset | self.left).is_multiple_of(SECTOR_BYTES.max(info.block_min_bytes.into()))
            && (self.kind == Kind::Read || !info.read_only);
        is_allowed.then_some(()).ok_or(Status::Failed)
    }

    fn step_len(&self) -> u64 {
        let unmaps = matches!(self.kind, Kind::Discard | Kind::Zero { may_unmap: true });
        self.left.min(if unmaps { UNMAP_STEP_BYTES } else { STEP_BYTES })
    }

    /// Bytes that the next step counts against the limit of a disk.
    pub fn cost(&self) -> u64 {
        self.left.min(STEP_BYTES)
    }

    /// The next step. It stays the same until [`Request::advance`].
    pub fn step(&self, ram: &Ram, options: &Options) -> Result<Step, BadBuffer> {
        let mut step = Step { kind: self.kind, offset: self.offset, len: self.step_len(), data: Vec::new() };
        if self.kind == Kind::Write {
            step.data = self.data.peek(ram, step.len as usize)?;
            if options.detects_zeroes && step.data.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk)) {
                step.kind = Kind::Zero { may_unmap: true };
            }
        }
        Ok(step)
    }

    /// Takes the result of a step, and returns whether that was the last.
    pub fn advance(&mut self, ram: &Ram, segments: Vec<Segment>) -> Result<bool, BadBuffer> {
        let len = self.step_len();
        for segment in segments {
            match &segment {
                Segment::Data(bytes) => self.data.write(ram, bytes)?,
                Segment::Zero(len) => self.data.write_zeros(ram, *len as usize)?,
            }
            self.filled += segment.len_bytes() as u32;
        }
        if self.kind == Kind::Write {
            self.data.skip(len as usize)?;
        }
        (self.offset, self.left) = (self.offset + len, self.left - len);
        Ok(self.left == 0)
    }

    /// Writes the status. Returns the number of bytes that the guest got.
    pub fn answer(&self, ram: &Ram, status: Status) -> u32 {
        self.filled + u32::from(self.status.is_some_and(|at| ram.write_obj(status as u8, at).is_ok()))
    }
}

/// One call of the disk. It does not touch the guest's memory, so it may outlive the frontend.
pub struct Step {
    kind: Kind,
    offset: u64,
    len: u64,
    data: Vec<u8>,
}

impl Step {
    pub async fn run(self, disk: &impl BlockDevice) -> Result<Vec<Segment>, IoError> {
        let Step { kind, offset, len, data } = self;
        // Each request allocates this future, so the rare kinds are kept out of it.
        match kind {
            Kind::Read => return disk.read(offset, len as u32).await,
            Kind::Write => disk.write(offset, data.into(), true).await?,
            Kind::Discard => Box::pin(disk.discard(offset, len, true)).await?,
            Kind::Zero { may_unmap } => {
                Box::pin(disk.write_zeroes(offset, len, Zeroing { may_unmap, fua: true })).await?
            }
        }
        Ok(Vec::new())
    }
}
