//! The file format of lzop: a header, and blocks of LZO1X with checksums. Numbers are big-endian.

use crate::decompress::has_more;
use std::io::{self, BufRead, Cursor, Read};

const MAGIC: &[u8] = b"\x89LZO\0\r\n\x1a\n";
/// Length of the header from its version to the length of its name, since lzop 0.94.
const FIELDS_LEN: usize = 25;
/// lzop writes blocks of 256 KiB.
const BLOCK_LEN_MAX: usize = 4 << 20;

const ADLER_OF_DATA: u32 = 0x1;
const ADLER_OF_PACKED: u32 = 0x2;
const EXTRA_FIELD: u32 = 0x40;
const CRC_OF_DATA: u32 = 0x100;
const CRC_OF_PACKED: u32 = 0x200;
const FILTER: u32 = 0x800;
const CRC_OF_HEADER: u32 = 0x1000;

pub struct Lzop<R> {
    input: R,
    /// `None` between two streams.
    flags: Option<u32>,
    block: Cursor<Vec<u8>>,
}

fn require(holds: bool, fault: &'static str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(fault)) }
}

impl<R: BufRead> Lzop<R> {
    pub fn new(input: R) -> Self {
        Lzop { input, flags: None, block: Cursor::default() }
    }

    fn bytes(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.input.read_exact(&mut bytes).map(|()| bytes)
    }

    fn word(&mut self) -> io::Result<u32> {
        let mut bytes = [0; 4];
        self.input.read_exact(&mut bytes).map(|()| u32::from_be_bytes(bytes))
    }

    fn read_header(&mut self) -> io::Result<()> {
        require(self.bytes(MAGIC.len())? == MAGIC, "invalid header")?;
        let mut header = self.bytes(FIELDS_LEN)?;
        let (method, flags) = (header[6], u32::from_be_bytes(header.as_chunks().0[2]));
        require(
            (1..=3).contains(&method) && flags & (EXTRA_FIELD | FILTER) == 0,
            "unknown method or filter",
        )?;
        header.extend(self.bytes(header[FIELDS_LEN - 1].into())?);
        let sum = if flags & CRC_OF_HEADER == 0 { adler2::adler32_slice } else { crc32fast::hash };
        self.flags = Some(flags);
        require(self.word()? == sum(&header), "wrong checksum")
    }

    fn read_block(&mut self, flags: u32) -> io::Result<()> {
        let len = self.word()? as usize;
        if len == 0 {
            self.flags = None;
            return Ok(());
        }
        let packed_len = self.word()? as usize;
        require(packed_len <= len && len <= BLOCK_LEN_MAX, "invalid length of a block")?;
        let mut sum = |flag: u32| (flags & flag != 0).then(|| self.word()).transpose();
        let (adler, crc) = (sum(ADLER_OF_DATA)?, sum(CRC_OF_DATA)?);
        let data = if packed_len < len {
            // The checksums of the data make these redundant.
            sum(ADLER_OF_PACKED)?;
            sum(CRC_OF_PACKED)?;
            lzo::decompress(&self.bytes(packed_len)?, len).unwrap_or_default()
        } else {
            self.bytes(len)?
        };
        require(data.len() == len, "invalid block")?;
        require(adler.is_none_or(|sum| sum == adler2::adler32_slice(&data)), "wrong checksum")?;
        require(crc.is_none_or(|sum| sum == crc32fast::hash(&data)), "wrong checksum")?;
        self.block = Cursor::new(data);
        Ok(())
    }
}

impl<R: BufRead> Read for Lzop<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.block.fill_buf()?.is_empty() {
            match self.flags {
                Some(flags) => self.read_block(flags)?,
                None if has_more(&mut self.input)? => self.read_header()?,
                None => break,
            }
        }
        self.block.read(buffer)
    }
}

#[test]
fn files_of_lzop_are_read_exactly_or_refused() {
    let read = |bytes: &[u8]| io::read_to_string(Lzop::new(bytes)).ok();
    // (yes cairn | head -50000 | lzop; echo a | lzop -1; yes b | head -99 | lzop -9 --crc32)
    let whole = include_bytes!("../tests/samples/streams.lzo");
    let text = "cairn\n".repeat(50_000) + "a\n" + &"b\n".repeat(99);
    assert_eq!(read(whole).unwrap(), text);
    assert_eq!(read(&whole[..whole.len() - 4]), None);
    for at in (0..whole.len()).step_by(23) {
        let mut mutant = *whole;
        mutant[at] ^= 1 << (at % 8);
        assert!(read(&mutant).is_none_or(|read| read == text), "{at}");
    }
}
