#![no_main]
//! Opens TLS records of a peer that has the key but sends anything, and of one that has not.

/// The record layer is private to its crate.
#[path = "../../crates/net/src/carrier/tls"]
#[allow(dead_code)]
mod carrier {
    mod buffer;
    mod records;
    mod session;

    use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
    use records::{Records, first_record};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::server::UnbufferedServerConnection;
    use rustls::{ClientConfig, ClientConnection, ConnectionTrafficSecrets, RootCertStore, ServerConfig};
    use std::io;
    use std::sync::{Arc, LazyLock};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
        io::Error::other(error)
    }

    static CONFIGS: LazyLock<(Arc<ClientConfig>, Arc<ServerConfig>)> = LazyLock::new(|| {
        let (own, mut roots) =
            (rcgen::generate_simple_self_signed(["osd".into()]).unwrap(), RootCertStore::empty());
        roots.add(own.cert.der().clone()).unwrap();
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.into()], key)
            .unwrap();
        (client.enable_secret_extraction, server.enable_secret_extraction, server.send_tls13_tickets) =
            (true, true, 0);
        (client.into(), server.into())
    });

    /// The server's record layer, and the client's key.
    async fn connect() -> (Records, ConnectionTrafficSecrets) {
        let (mut near, mut far) = tokio::io::duplex(1 << 16);
        let server = session::Session::Server(UnbufferedServerConnection::new(CONFIGS.1.clone()).unwrap());
        let server = tokio::spawn(async move { server.handshake(&mut near).await.unwrap().0 });
        let mut client = ClientConnection::new(CONFIGS.0.clone(), "osd".try_into().unwrap()).unwrap();
        while client.is_handshaking() || client.wants_write() {
            let mut bytes = Vec::with_capacity(1024);
            if client.write_tls(&mut bytes).unwrap() > 0 {
                far.write_all(&bytes).await.unwrap();
            } else {
                far.read_buf(&mut bytes).await.unwrap();
                client.read_tls(&mut &bytes[..]).unwrap();
                client.process_new_packets().unwrap();
            }
        }
        (server.await.unwrap(), client.dangerous_extract_secrets().unwrap().tx.1)
    }

    fn open(records: &mut Records, received: &[u8]) -> Option<Vec<u8>> {
        let (record, len) = first_record(received).ok()??;
        let mut data = vec![0; len];
        let len = records.open(record, &mut data).ok()?;
        Some(data[..len].to_vec())
    }

    /// The bytes 255 separate the plaintexts of records.
    pub fn run(input: &[u8]) {
        let (mut records, secrets) =
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(connect());
        let ConnectionTrafficSecrets::Aes256Gcm { key, iv } = secrets else { panic!("another cipher") };
        let key = LessSafeKey::new(UnboundKey::new(&aead::AES_256_GCM, key.as_ref()).unwrap());
        for (seq, plain) in (0..).zip(input.split(|byte| *byte == 255)) {
            let [high, low] = ((plain.len() + 16) as u16).to_be_bytes();
            let (header, mut body) = ([23, 3, 3, high, low], plain.to_vec());
            let nonce = Nonce::assume_unique_for_key(rustls::crypto::cipher::Nonce::new(&iv, seq).0);
            key.seal_in_place_append_tag(nonce, Aad::from(header), &mut body).unwrap();
            let Some(data) = open(&mut records, &[&header[..], &body].concat()) else {
                assert!(
                    seq > 0 || plain.last() != Some(&23) || plain.len() > 16_385,
                    "a valid record is refused"
                );
                break;
            };
            let is_padding = |rest: &[u8]| rest.iter().all(|byte| *byte == 0);
            assert!(
                data.is_empty()
                    || matches!(plain.strip_prefix(&data[..]), Some([23, rest @ ..]) if is_padding(rest))
            );
        }
        assert_eq!(open(&mut records, input), None, "a forged record");
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| carrier::run(data));
