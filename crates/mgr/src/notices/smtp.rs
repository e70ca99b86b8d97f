//! The dialogue with a mail server. lettre's transport gives up a whole mail when one recipient is rejected.

use cairn_mon_api::notices::Encryption;
use lettre::Address;
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

/// Time for which the mail server may take for each answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Server {
    pub host: String,
    pub port: u16,
    pub encryption: Encryption,
    pub login: Option<Credentials>,
}

impl Server {
    /// Sends a mail to the recipients that the server accepts, and returns the others. Blocks.
    pub fn send(&self, from: &Address, to: &[Address], mail: &[u8]) -> Result<Vec<(Address, Error)>, Error> {
        let mut connection = self.connect()?;
        let has = |extension| connection.server_info().supports_feature(extension);
        let mut options = Vec::new();
        if has(Extension::SmtpUtfEight)
            && to.iter().chain([from]).any(|address| !address.to_string().is_ascii())
        {
            options.push(MailParameter::SmtpUtfEight);
        }
        if has(Extension::EightBitMime) && !mail.is_ascii() {
            options.push(MailParameter::Body(MailBodyParameter::EightBitMime));
        }
        connection.command(Mail::new(Some(from.clone()), options))?;
        let mut rejected = Vec::new();
        for recipient in to {
            match connection.command(Rcpt::new(recipient.clone(), Vec::new())) {
                Ok(_) => {}
                Err(error) if error.status().is_some() => rejected.push((recipient.clone(), error)),
                Err(error) => return Err(error),
            }
        }
        if rejected.len() < to.len() {
            connection.command(Data)?;
            connection.message(mail)?;
        }
        connection.abort();
        Ok(rejected)
    }

    fn connect(&self) -> Result<SmtpConnection, Error> {
        let tls = || TlsParameters::builder(self.host.clone()).build_rustls();
        let wrapper = (self.encryption == Encryption::Tls).then(tls).transpose()?;
        let (server, name) = ((self.host.as_str(), self.port), self.own_name());
        let mut connection =
            SmtpConnection::connect(server, Some(STEP_TIMEOUT), &name, wrapper.as_ref(), None)?;
        if self.encryption == Encryption::StartTls {
            connection.starttls(&tls()?, &name)?;
        }
        if let Some(login) = &self.login {
            connection.auth(DEFAULT_MECHANISMS, login)?;
        }
        Ok(connection)
    }

    /// EHLO takes a fully qualified name or an address (RFC 5321, 4.1.4). Strict servers reject a short name.
    fn own_name(&self) -> ClientId {
        match ClientId::default() {
            ClientId::Domain(name) if name.contains('.') => ClientId::Domain(name),
            _ => match self.own_address().unwrap_or(Ipv4Addr::LOCALHOST.into()) {
                IpAddr::V4(address) => ClientId::Ipv4(address),
                IpAddr::V6(address) => ClientId::Ipv6(address),
            },
        }
    }

    /// Connecting a UDP socket selects the route, and sends nothing.
    fn own_address(&self) -> Option<IpAddr> {
        (self.host.as_str(), self.port).to_socket_addrs().ok()?.find_map(|server| {
            let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
            socket.connect(server).ok()?;
            Some(socket.local_addr().ok()?.ip())
        })
    }
}
