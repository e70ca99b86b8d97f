//! Decompressors. Each reads all concatenated streams, verifies their checksums, and ignores zeros after them:
//! an upload is padded to whole sectors.

use crate::format::Format;
use crate::lzop::Lzop;
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use std::io::{self, BufRead, BufReader, Read};

/// Memory for the window of one decompressor, in bytes. `xz -9` needs 65 MiB and `zstd --long` 128 MiB.
pub const WINDOW_LEN_MAX: u32 = 256 << 20;
const BUFFER_LEN: usize = 128 << 10;

pub type Reader = Box<dyn Read + Send>;

/// The decompressor for a format, if it is a compression.
pub fn of(format: Format) -> Option<fn(Reader) -> Reader> {
    match format {
        Format::Gzip => Some(gzip),
        Format::Xz => Some(xz),
        Format::Zstd => Some(zstd),
        Format::Lzop => Some(lzop),
        _ => None,
    }
}

pub fn lzop(input: Reader) -> Reader {
    Box::new(Named("lzop", Lzop::new(BufReader::with_capacity(BUFFER_LEN, input))))
}

pub fn gzip(input: Reader) -> Reader {
    Box::new(Named("gzip", Gzip(Some(GzDecoder::new(BufReader::with_capacity(BUFFER_LEN, input))))))
}

pub fn xz(input: Reader) -> Reader {
    let input = BufReader::with_capacity(BUFFER_LEN, input);
    Box::new(Named("xz", XzReader::new_mem_limit(input, true, WINDOW_LEN_MAX >> 10)))
}

pub fn zstd(input: Reader) -> Reader {
    let mut frame = FrameDecoder::new();
    frame.set_max_window_size(WINDOW_LEN_MAX.into());
    Box::new(Named(
        "zstd",
        Zstd { input: BufReader::with_capacity(BUFFER_LEN, input), frame, is_in_frame: false },
    ))
}

/// Names the format in errors.
struct Named<R>(&'static str, R);

impl<R: Read> Read for Named<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        self.1.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => error,
            io::ErrorKind::OutOfMemory => io::Error::other(format!(
                "the {} data need more than {} MiB of memory; unpack them first",
                self.0,
                WINDOW_LEN_MAX >> 20
            )),
            _ => io::Error::other(format!("the {} data are truncated or damaged ({error})", self.0)),
        })
    }
}

/// Skips zeros. Returns whether anything follows.
pub fn has_more(input: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let buffer = input.fill_buf()?;
        match buffer.iter().take_while(|byte| **byte == 0).count() {
            0 => return Ok(!buffer.is_empty()),
            zeros => input.consume(zeros),
        }
    }
}

struct Gzip(Option<GzDecoder<BufReader<Reader>>>);

impl Read for Gzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            match member.read(buffer)? {
                0 if has_more(member.get_mut())? => {
                    self.0 = self.0.take().map(|done| GzDecoder::new(done.into_inner()))
                }
                0 => self.0 = None,
                len => return Ok(len),
            }
        }
        Ok(0)
    }
}

struct Zstd {
    input: BufReader<Reader>,
    frame: FrameDecoder,
    is_in_frame: bool,
}

impl Zstd {
    fn begin_frame(&mut self) -> io::Result<()> {
        match self.frame.reset(&mut self.input) {
            Ok(()) => self.is_in_frame = true,
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length, ..
            })) => {
                if io::copy(&mut self.input.by_ref().take(length.into()), &mut io::sink())? < length.into() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Err(FrameDecoderError::WindowSizeTooBig { .. }) => return Err(io::ErrorKind::OutOfMemory.into()),
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(())
    }
}

impl Read for Zstd {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let frame = &mut self.frame;
            if !self.is_in_frame {
                if !has_more(&mut self.input)? {
                    return Ok(0);
                }
                self.begin_frame()?;
            } else if frame.can_collect() > 0 {
                return frame.read(buffer);
            } else if !frame.is_finished() {
                frame
                    .decode_blocks(&mut self.input, BlockDecodingStrategy::UptoBlocks(1))
                    .map_err(io::Error::other)?;
            } else if frame
                .get_checksum_from_data()
                .is_some_and(|sum| Some(sum) != frame.get_calculated_checksum())
            {
                return Err(io::Error::other("wrong checksum"));
            } else {
                self.is_in_frame = false;
            }
        }
    }
}
