//! Addresses, as Ceph's `entity_addr_t` and `entity_addrvec_t`.

use cairn_types::EntityAddr;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use std::net::{IpAddr, SocketAddr};

const ONE: u8 = 1;
pub const LIST: u8 = 2;
/// Prints without a prefix. Ceph gives it to the owners of locks.
pub const TYPE_LEGACY: u32 = 1;
const TYPE_MSGR2: u32 = 2;
pub const INET: u16 = 2;
pub const INET6: u16 = 10;

pub fn write(out: &mut Writer, socket: SocketAddr, nonce: u32) {
    write_as(out, TYPE_MSGR2, socket, nonce);
}

pub fn write_as(out: &mut Writer, kind: u32, socket: SocketAddr, nonce: u32) {
    out.u8(ONE).section(1, 1, |out| {
        out.u32(kind).u32(nonce);
        let port = socket.port().to_be_bytes();
        match socket.ip().to_canonical() {
            IpAddr::V4(ip) => out.u32(16).u16(INET).put(&port).put(&ip.octets()).u64(0),
            IpAddr::V6(ip) => out.u32(28).u16(INET6).put(&port).u32(0).put(&ip.octets()).u32(0),
        };
    });
}

/// Writes the addresses of a daemon. It has at most one here, because Linux refuses two of one type.
pub fn write_list(out: &mut Writer, addr: Option<EntityAddr>) {
    crate::list(out.u8(LIST), addr, |out, addr| write(out, addr.socket.first, addr.nonce as u32));
}

/// Reads an address, and returns its encoding.
pub fn read<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let all = from.rest();
    from.u8()?;
    from.section(1)?;
    Ok(&all[..all.len() - from.rest().len()])
}

pub fn skip_list(from: &mut Reader<'_>) -> Result<(), Malformed> {
    from.u8()?;
    (0..from.count(7)?).try_for_each(|_| read(from).map(drop))
}
