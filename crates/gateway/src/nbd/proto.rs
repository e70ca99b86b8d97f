//! Constants of the NBD protocol, and the limits of this server.

/// Magic number at the start of the server's greeting, `NBDMAGIC`.
pub const INIT_MAGIC: u64 = 0x4e42_444d_4147_4943;
/// Second magic number of the greeting, and the start of every option, `IHAVEOPT`.
pub const OPTION_MAGIC: u64 = 0x4948_4156_454f_5054;
/// Magic number of replies to options.
pub const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
/// Magic number of requests.
pub const REQUEST_MAGIC: u32 = 0x2560_9513;
/// Magic number of simple replies.
pub const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
/// Magic number of chunks of structured replies.
pub const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;

/// Length of the greeting in bytes.
pub const GREETING_LEN: usize = 18;
/// Length of an option's header in bytes.
pub const OPTION_HEADER_LEN: usize = 16;
/// Length of a request's header in bytes.
pub const REQUEST_LEN: usize = 28;
/// Length of a simple reply without data, in bytes.
pub const SIMPLE_REPLY_LEN: usize = 16;
/// Length of a chunk's header in bytes.
pub const CHUNK_HEADER_LEN: usize = 20;

/// Maximum length of a string (export name, query, message) in bytes, set by the protocol.
pub const STRING_MAX: usize = 4096;
/// Maximum length of option data that is parsed, in bytes. Enough for a name and several queries of maximum
/// length.
pub const OPTION_LEN_MAX: usize = 64 << 10;
/// Maximum length of option data that is skipped and rejected, in bytes. With longer data, the connection is
/// closed.
pub const OPTION_SKIP_MAX: usize = 1 << 20;
/// Maximum number of options on a connection. Normal clients send about a dozen, `nbdinfo --list` a few for
/// each export.
pub const OPTIONS_MAX: u32 = 1024;
/// Maximum payload of a read or write in bytes, as advertised to clients. The protocol's default.
pub const PAYLOAD_MAX: u32 = 32 << 20;
/// Maximum number of extents in a block status reply, which is half a mebibyte of descriptors.
pub const STATUS_EXTENTS_MAX: usize = 1 << 16;
/// Minimum length in bytes of a hole that gets its own chunk in a read reply. Shorter ones are sent as zeros,
/// because a chunk costs nearly as much.
pub const HOLE_CHUNK_MIN: u32 = 512;
/// Maximum number of requests of a connection that are in progress or whose reply has not been sent. Linux
/// and QEMU use queue depths of up to 128 by default.
pub const IN_FLIGHT_REQUESTS_MAX: usize = 256;
/// Maximum total payload of those requests in bytes, for both directions. Any single request fits.
pub const IN_FLIGHT_BYTES_MAX: u64 = PAYLOAD_MAX as u64;

/// Flags in the greeting and in the client's reply to it.
pub mod handshake {
    /// Fixed newstyle negotiation: every option gets a reply. Set by both sides.
    pub const FIXED_NEWSTYLE: u16 = 1 << 0;
    /// No padding after the reply to `EXPORT_NAME`. Set by both sides.
    pub const NO_ZEROES: u16 = 1 << 1;
}

/// Option types.
pub mod option {
    pub const EXPORT_NAME: u32 = 1;
    pub const ABORT: u32 = 2;
    pub const LIST: u32 = 3;
    pub const STARTTLS: u32 = 5;
    pub const INFO: u32 = 6;
    pub const GO: u32 = 7;
    pub const STRUCTURED_REPLY: u32 = 8;
    pub const LIST_META_CONTEXT: u32 = 9;
    pub const SET_META_CONTEXT: u32 = 10;
}

/// Types of replies to options.
pub mod reply {
    pub const ACK: u32 = 1;
    pub const SERVER: u32 = 2;
    pub const INFO: u32 = 3;
    pub const META_CONTEXT: u32 = 4;
    pub const ERR_UNSUP: u32 = (1 << 31) + 1;
    pub const ERR_POLICY: u32 = (1 << 31) + 2;
    pub const ERR_INVALID: u32 = (1 << 31) + 3;
    pub const ERR_TLS_REQD: u32 = (1 << 31) + 5;
    pub const ERR_UNKNOWN: u32 = (1 << 31) + 6;
    pub const ERR_TOO_BIG: u32 = (1 << 31) + 9;
}

/// Types of information about an export.
pub mod info {
    pub const EXPORT: u16 = 0;
    pub const NAME: u16 = 1;
    pub const DESCRIPTION: u16 = 2;
    pub const BLOCK_SIZE: u16 = 3;
}

/// Transmission flags.
pub mod flag {
    pub const HAS_FLAGS: u16 = 1 << 0;
    pub const READ_ONLY: u16 = 1 << 1;
    pub const SEND_FLUSH: u16 = 1 << 2;
    pub const SEND_FUA: u16 = 1 << 3;
    pub const SEND_TRIM: u16 = 1 << 5;
    pub const SEND_WRITE_ZEROES: u16 = 1 << 6;
    pub const SEND_DF: u16 = 1 << 7;
    pub const CAN_MULTI_CONN: u16 = 1 << 8;
    pub const SEND_CACHE: u16 = 1 << 10;
    pub const SEND_FAST_ZERO: u16 = 1 << 11;
}

/// Request types.
pub mod command {
    pub const READ: u16 = 0;
    pub const WRITE: u16 = 1;
    pub const DISC: u16 = 2;
    pub const FLUSH: u16 = 3;
    pub const TRIM: u16 = 4;
    pub const CACHE: u16 = 5;
    pub const WRITE_ZEROES: u16 = 6;
    pub const BLOCK_STATUS: u16 = 7;
}

/// Request flags.
pub mod command_flag {
    pub const FUA: u16 = 1 << 0;
    pub const NO_HOLE: u16 = 1 << 1;
    pub const DF: u16 = 1 << 2;
    pub const REQ_ONE: u16 = 1 << 3;
    pub const FAST_ZERO: u16 = 1 << 4;
}

/// Chunk flag: this is the last chunk of the reply.
pub const CHUNK_DONE: u16 = 1 << 0;

/// Chunk types.
pub mod chunk {
    pub const NONE: u16 = 0;
    pub const OFFSET_DATA: u16 = 1;
    pub const OFFSET_HOLE: u16 = 2;
    pub const BLOCK_STATUS: u16 = 5;
    pub const ERROR: u16 = (1 << 15) + 1;
}

/// The metadata context `base:allocation`.
pub mod allocation {
    /// Name of the context.
    pub const NAME: &str = "base:allocation";
    /// Namespace of the context. As a query it selects all contexts of the namespace.
    pub const NAMESPACE: &str = "base:";
    /// Id that this server assigns to the context.
    pub const ID: u32 = 1;
    /// Status flag: the range takes no space.
    pub const HOLE: u32 = 1 << 0;
    /// Status flag: the range reads as zeros.
    pub const ZERO: u32 = 1 << 1;
}

/// Error codes of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum Errno {
    /// The export is read-only.
    Perm = 1,
    /// The device failed.
    Io = 5,
    /// The request is invalid.
    Inval = 22,
    /// There is no free space, or a write ends after the end of the export.
    NoSpc = 28,
    /// The requested reply would be too long.
    Overflow = 75,
    /// Fast zeroing was requested but would not be faster than writing.
    NotSup = 95,
    /// The server is shutting down.
    Shutdown = 108,
}
