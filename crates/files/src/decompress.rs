//! Decompressors. Each reads all concatenated streams, verifies their checksums, and ignores zeros after them:
//! an upload is padded to whole sectors.

use crate::format::Format;
use crate::lzop::Lzop;
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;
use std::io::{self, BufRead, BufReader, Read};
use zstd::stream::raw::{DParameter, Decoder, Operation};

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
    let input = BufReader::with_capacity(BUFFER_LEN, input);
    let mut decoder = Decoder::new().expect("there is memory for a decoder");
    decoder
        .set_parameter(DParameter::WindowLogMax(WINDOW_LEN_MAX.ilog2()))
        .expect("zstd supports this window");
    Box::new(Named("zstd", Zstd { input, decoder, is_in_frame: false }))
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

/// The library's own reader takes zeros after a frame for damage.
struct Zstd {
    input: BufReader<Reader>,
    decoder: Decoder<'static>,
    is_in_frame: bool,
}

impl Read for Zstd {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.is_in_frame || has_more(&mut self.input)? {
            let input = self.input.fill_buf()?;
            let is_at_end = input.is_empty();
            // The library's errors have only a text.
            let status = self.decoder.run_on_buffers(input, buffer).map_err(|error| {
                if error.to_string().contains("too much memory") {
                    io::ErrorKind::OutOfMemory.into()
                } else {
                    error
                }
            })?;
            self.input.consume(status.bytes_read);
            self.is_in_frame = status.remaining > 0;
            if status.bytes_written > 0 {
                return Ok(status.bytes_written);
            }
            if is_at_end && self.is_in_frame {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}
