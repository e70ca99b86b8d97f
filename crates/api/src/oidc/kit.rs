//! A provider for tests: real HTTP and real signatures. It trusts every browser that comes.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use form_urlencoded::{Serializer, parse};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

/// Id of the program that is known here.
pub const CLIENT_ID: &str = "cairn";
/// Its secret. Both have characters that must be encoded.
pub const CLIENT_SECRET: &str = "top secret+";
const CODE: &str = "a code";

/// What the next token says and how it is signed.
#[derive(Clone, Debug)]
pub struct Next {
    /// Claims that are added to the right ones, or replace them.
    pub claims: Value,
    /// `RS256`, `ES256`, `none`, or `wrong` for a signature of something else.
    pub signature: &'static str,
    /// The answer of the userinfo endpoint.
    pub userinfo: Value,
}

/// A provider that serves until the process ends.
pub struct TestProvider {
    /// Its URL.
    pub issuer: String,
    /// Can be changed at any time.
    pub next: Arc<Mutex<Next>>,
}

struct Server {
    issuer: String,
    next: Arc<Mutex<Next>>,
    rsa: RsaKeyPair,
    ecdsa: EcdsaKeyPair,
    random: SystemRandom,
    /// What the last browser has brought.
    asked: HashMap<String, String>,
}

impl TestProvider {
    /// Starts a provider at which a person with these claims signs in.
    pub fn start(claims: Value) -> TestProvider {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let issuer = format!("http://{}", listener.local_addr().expect("it is bound"));
        let next = Arc::new(Mutex::new(Next { claims, signature: "RS256", userinfo: json!({"sub": "1"}) }));
        let random = SystemRandom::new();
        let kind = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let ecdsa = EcdsaKeyPair::generate_pkcs8(kind, &random).expect("random numbers");
        let mut server = Server {
            issuer: issuer.clone(),
            next: next.clone(),
            rsa: RsaKeyPair::from_pkcs8(include_bytes!("data/test-rsa.pk8")).expect("a key"),
            ecdsa: EcdsaKeyPair::from_pkcs8(kind, ecdsa.as_ref()).expect("a key"),
            random,
            asked: HashMap::new(),
        };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client may go away at any time.
                let _ = server.serve(&stream);
            }
        });
        TestProvider { issuer, next }
    }
}

impl Server {
    fn serve(&mut self, mut stream: &TcpStream) -> std::io::Result<()> {
        let mut reader = BufReader::new(stream);
        let (mut line, mut len, mut login) = (String::new(), 0, String::new());
        reader.read_line(&mut line)?;
        let target = line.split(' ').nth(1).unwrap_or_default().to_owned();
        loop {
            let mut header = String::new();
            reader.read_line(&mut header)?;
            let Some((name, value)) = header.trim_end().split_once(": ") else { break };
            match name.to_ascii_lowercase().as_str() {
                "content-length" => len = value.parse().unwrap_or(0),
                "authorization" => login = value.to_owned(),
                _ => {}
            }
        }
        let mut body = vec![0; len];
        reader.read_exact(&mut body)?;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let fields = |text: &[u8]| parse(text).into_owned().collect::<HashMap<String, String>>();
        let answer = match path {
            "/.well-known/openid-configuration" => document(&json!({
                "issuer": self.issuer,
                "authorization_endpoint": format!("{}/authorize", self.issuer),
                "token_endpoint": format!("{}/token", self.issuer),
                "userinfo_endpoint": format!("{}/userinfo", self.issuer),
                "jwks_uri": format!("{}/keys", self.issuer),
            })),
            "/userinfo" if login == "Bearer access" => {
                document(&self.next.lock().expect("tests do not panic with it").userinfo)
            }
            "/keys" => document(&self.keys()),
            "/authorize" => {
                self.asked = fields(query.as_bytes());
                let back = Serializer::new(String::new())
                    .append_pair("code", CODE)
                    .append_pair("state", &self.asked["state"])
                    .finish();
                let back = format!("{}?{back}", self.asked["redirect_uri"]);
                format!("HTTP/1.1 303 See Other\r\nLocation: {back}\r\nContent-Length: 0\r\n\r\n")
            }
            "/token" => match self.check(&fields(&body), &login) {
                Ok(()) => document(
                    &json!({"token_type": "Bearer", "access_token": "access", "id_token": self.token()}),
                ),
                Err(what) => {
                    let refusal = json!({"error": "invalid_grant", "error_description": format!("wrong {what} of {login}")});
                    document(&refusal).replacen("200 OK", "400 Bad Request", 1)
                }
            },
            _ => "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned(),
        };
        stream.write_all(answer.as_bytes())
    }

    /// Finds out whether who asks for a token may have it.
    fn check(&self, given: &HashMap<String, String>, login: &str) -> Result<(), &'static str> {
        let verifier = given.get("code_verifier").map(String::as_str).unwrap_or_default();
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
        let secret = BASE64_STANDARD.encode(format!("{CLIENT_ID}:top+secret%2B"));
        for (what, is_right) in [
            ("code", given.get("code").is_some_and(|code| code == CODE)),
            ("client", given.get("client_id").is_some_and(|id| id == CLIENT_ID)),
            ("address", given.get("redirect_uri") == self.asked.get("redirect_uri")),
            ("verifier", self.asked.get("code_challenge") == Some(&challenge)),
            ("secret", login == format!("Basic {secret}")),
        ] {
            if !is_right {
                return Err(what);
            }
        }
        Ok(())
    }

    fn keys(&self) -> Value {
        let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let rsa: PublicKeyComponents<Vec<u8>> = self.rsa.public_key().into();
        // 4, x and y.
        let point = self.ecdsa.public_key().as_ref();
        json!({"keys": [
            {"kty": "OKP", "crv": "unknown", "kid": "other"},
            {"kty": "EC", "crv": "P-256", "kid": "ES256", "x": encode(&point[1..33]), "y": encode(&point[33..])},
            {"kty": "RSA", "use": "sig", "kid": "RS256", "n": encode(&rsa.n), "e": encode(&rsa.e)},
        ]})
    }

    fn token(&self) -> String {
        let Next { claims, signature, .. } = self.next.lock().expect("tests do not panic with it").clone();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970").as_secs();
        let mut all = json!({
            "iss": self.issuer, "aud": CLIENT_ID, "sub": "1", "exp": now + 300, "iat": now,
            "nonce": self.asked["nonce"],
        });
        for (name, value) in claims.as_object().into_iter().flatten() {
            all[name] = value.clone();
        }
        let algorithm = if signature == "wrong" { "RS256" } else { signature };
        let encode = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let text = format!("{}.{}", encode(&json!({"alg": algorithm, "kid": algorithm})), encode(&all));
        let signed = if signature == "wrong" { "something else" } else { &text };
        let made = match algorithm {
            "RS256" => {
                let mut made = vec![0; self.rsa.public_modulus_len()];
                self.rsa
                    .sign(&RSA_PKCS1_SHA256, &self.random, signed.as_bytes(), &mut made)
                    .expect("it fits");
                made
            }
            "ES256" => self.ecdsa.sign(&self.random, signed.as_bytes()).expect("it signs").as_ref().to_vec(),
            _ => Vec::new(),
        };
        format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(made))
    }
}

fn document(value: &Value) -> String {
    let text = value.to_string();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{text}",
        text.len()
    )
}
