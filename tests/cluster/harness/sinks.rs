//! A mail server and a web server that keep what they get, for `cairn notify`. Both use TLS.

use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::spawn;

/// What a mail client sends for user `ops` with password `hunter2`: both in base64, each after a zero byte.
const LOGIN: &str = "AUTH PLAIN AG9wcwBodW50ZXIy";

/// Name of both servers.
pub const HOST: &str = "localhost";

/// A server with a certificate of its own.
pub struct Tls {
    /// The certificate, for those who are to trust it.
    pub pem: String,
    config: Arc<ServerConfig>,
}

impl Tls {
    pub fn new() -> Tls {
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
        let chain: Vec<CertificateDer<'static>> = vec![made.cert.der().clone()];
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
        Tls { pem: made.cert.pem(), config: Arc::new(config) }
    }

    fn accept(&self, stream: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
        StreamOwned::new(ServerConnection::new(self.config.clone()).unwrap(), stream)
    }
}

/// A server at a port of its own.
pub struct Sink {
    pub port: u16,
    /// Whether it rejects everything.
    pub is_broken: Arc<AtomicBool>,
    /// What it has accepted: mails, or HTTP requests with their headers.
    pub inbox: Receiver<String>,
}

impl Sink {
    /// Starts a server. `serve` handles one connection. If a client is gone, the next one comes.
    fn start(
        serve: impl Fn(TcpStream, &AtomicBool, &Sender<String>) -> std::io::Result<()> + Send + 'static,
    ) -> Sink {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let is_broken = Arc::new(AtomicBool::new(false));
        let (sender, inbox) = channel();
        let broken = is_broken.clone();
        spawn(move || {
            for stream in listener.incoming() {
                if let Err(error) = serve(stream.unwrap(), &broken, &sender) {
                    eprintln!("a client of the server at port {port} is gone: {error}");
                }
            }
        });
        Sink { port, is_broken, inbox }
    }

    /// A mail server that demands STARTTLS and a login.
    pub fn mail(tls: Arc<Tls>) -> Sink {
        Sink::start(move |mut stream, _, inbox| {
            stream.write_all(b"220 sink ESMTP\r\n")?;
            let mut client = BufReader::new(&stream);
            let mut line = String::new();
            while !line.starts_with("STARTTLS") {
                line.clear();
                if client.read_line(&mut line)? == 0 {
                    return Ok(());
                }
                let reply: &[u8] = match &line[..4] {
                    "EHLO" => b"250-sink\r\n250 STARTTLS\r\n",
                    "STAR" => b"220 go ahead\r\n",
                    _ => b"530 use STARTTLS first\r\n",
                };
                (&stream).write_all(reply)?;
            }
            take_mail(BufReader::new(tls.accept(stream)), inbox)
        })
    }

    /// A web server.
    pub fn web(tls: Arc<Tls>) -> Sink {
        Sink::start(move |stream, is_broken, inbox| {
            let mut client = BufReader::new(tls.accept(stream));
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                if client.read_line(&mut request)? == 0 {
                    return Ok(());
                }
            }
            let head = request.to_lowercase();
            let len = head.split("content-length: ").nth(1).and_then(|rest| rest.split("\r\n").next());
            let mut body = vec![0; len.unwrap().parse().unwrap()];
            client.read_exact(&mut body)?;
            let status = if is_broken.load(Ordering::Relaxed) {
                "503 Service Unavailable"
            } else {
                inbox.send(request + &String::from_utf8(body).unwrap()).unwrap();
                "204 No Content"
            };
            let answer = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n");
            client.get_mut().write_all(answer.as_bytes())
        })
    }
}

/// Accepts mails after a login.
fn take_mail(mut client: BufReader<impl Read + Write>, inbox: &Sender<String>) -> std::io::Result<()> {
    let mut is_known = false;
    loop {
        let mut line = String::new();
        if client.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let reply = match &line[..4] {
            "EHLO" => "250-sink\r\n250 AUTH PLAIN",
            "AUTH" => {
                is_known = line.trim_end() == LOGIN;
                if is_known { "235 welcome" } else { "535 wrong user name or password" }
            }
            "QUIT" => return client.get_mut().write_all(b"221 bye\r\n"),
            _ if !is_known => "530 log in first",
            "RCPT" if line.contains("<left@") => "550 user unknown",
            "DATA" => {
                client.get_mut().write_all(b"354 go ahead\r\n")?;
                let mut mail = String::new();
                while !mail.ends_with("\r\n.\r\n") {
                    if client.read_line(&mut mail)? == 0 {
                        return Ok(());
                    }
                }
                inbox.send(mail).unwrap();
                "250 accepted"
            }
            _ => "250 ok",
        };
        client.get_mut().write_all(format!("{reply}\r\n").as_bytes())?;
    }
}
