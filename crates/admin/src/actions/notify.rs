//! Who is told by mail or webhook when something happens.

use super::prelude::*;
use crate::call::{Content, Hidden};
use crate::session::Session;
use cairn_files::text::{secret, token};
use cairn_mon_api::notices::{Address, Encryption, Payload, Secret};
use cairn_mon_api::{NoticeCommand, NoticeMap, Query, Reading};

/// Time within which the active mgr has tried to send a test: it has 30 s for it.
const TEST_TIMEOUT: Duration = Duration::from_secs(45);
/// Time between two looks at the result of a test.
const TEST_INTERVAL: Duration = Duration::from_millis(300);

outputs! {
    /// A target that has accepted a test.
    Tested { name: String, elapsed_ms: u64 }
}

/// Reads the targets, without their secrets.
pub async fn read(session: &Session) -> anyhow::Result<NoticeMap> {
    match session.mon.read(Query::Notices).await? {
        Reading::Notices(map) => Ok(map),
        other => Err(unexpected(&other)),
    }
}

async fn add(admin: &Admin, name: &str, address: Address) -> anyhow::Result<Done<Named>> {
    admin.change(Request::Notice(NoticeCommand::Add { name: name.to_owned(), address })).await?;
    let text = format!("{name} is notified from now on. `cairn notify test {name}` shows whether it works.");
    done(text, Named { name: name.to_owned() })
}

/// Send notifications by e-mail (SMTP)
#[derive(clap::Args)]
pub struct Mail {
    /// Name of the target
    name: String,
    /// Recipient. May be given several times
    #[arg(long, value_name = "ADDRESS", required = true)]
    to: Vec<String>,
    /// Sender [default: the first recipient]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// SMTP server
    #[arg(long, value_name = "HOST")]
    server: String,
    /// Port of the mail server [default: 587, with `tls` 465, with `none` 25]
    #[arg(long)]
    port: Option<u16>,
    /// Encryption of the connection
    #[arg(long, value_enum, default_value = "starttls")]
    encryption: Protection,
    /// User name at the mail server
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// File with the password, or - for the standard input. It is not shown again
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<Content>,
}

/// Protection of the connection to a mail server.
#[derive(Clone, Copy, clap::ValueEnum)]
enum Protection {
    /// Upgrade to TLS with STARTTLS
    Starttls,
    /// Implicit TLS
    Tls,
    /// Not encrypted, for a server on each machine
    None,
}

impl Action for Mail {
    const COMMAND: &str = "notify add mail";
    const RIGHT: &str = SETTINGS;
    type Output = Named;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (encryption, usual_port) = match self.encryption {
            Protection::Starttls => (Encryption::StartTls, 587),
            Protection::Tls => (Encryption::Tls, 465),
            Protection::None => (Encryption::None, 25),
        };
        let (to, server, port) = (self.to.clone(), self.server.clone(), self.port.unwrap_or(usual_port));
        let from = self.from.as_ref().or(to.first()).cloned().unwrap_or_default();
        let login = self.user.clone().zip(admin.read(self.password_file.as_ref(), secret)?);
        add(admin, &self.name, Address::Mail { to, from, server, port, encryption, login }).await
    }
}

/// Send notifications to a webhook, as JSON over HTTP
#[derive(clap::Args)]
pub struct Webhook {
    /// Name of the target
    name: String,
    /// Webhook URL, or - to read it from the standard input. It is not shown again
    url: Hidden,
    /// File with a token for the header `Authorization: Bearer`
    #[arg(long, value_name = "FILE")]
    token_file: Option<Content>,
    /// Payload format [default: by the URL, otherwise json]
    #[arg(long, value_enum)]
    payload: Option<Service>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Service {
    Json,
    Slack,
    Discord,
    Teams,
    Ntfy,
}

impl Action for Webhook {
    const COMMAND: &str = "notify add webhook";
    const RIGHT: &str = SETTINGS;
    type Output = Named;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let url = Secret(if self.url.0 == "-" && admin.is_local() {
            token("-".as_ref())?
        } else {
            self.url.0.clone()
        });
        let payload = self.payload.map(|service| match service {
            Service::Json => Payload::Json,
            Service::Slack => Payload::Slack,
            Service::Discord => Payload::Discord,
            Service::Teams => Payload::Teams,
            Service::Ntfy => Payload::Ntfy,
        });
        let token = admin.read(self.token_file.as_ref(), token)?;
        add(admin, &self.name, Address::Webhook { url, token, payload }).await
    }
}

/// Send a test notification, and wait for the result
#[derive(clap::Args)]
pub struct Test {
    /// Name of the target
    name: String,
}

impl Action for Test {
    const COMMAND: &str = "notify test";
    const RIGHT: &str = SETTINGS;
    type Output = Tested;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, since) = (self.name.clone(), Instant::now());
        let test = NoticeCommand::Test { name: name.clone(), asked_by: admin.session.name.clone() };
        let reply = admin.change(Request::Notice(test)).await?;
        let Reply::Notice { id } = reply else { return Err(unexpected(&reply)) };
        while since.elapsed() < TEST_TIMEOUT {
            sleep(TEST_INTERVAL).await;
            let map = read(&admin.session).await?;
            let Some(target) = map.targets.get(&name) else { bail!("target '{name}' was removed") };
            if target.has >= id {
                if matches!(&target.address, Address::Mail { to, .. } if to.len() > 1) {
                    // The mgr reports rejected recipients right after the delivery to the others.
                    sleep(3 * TEST_INTERVAL).await;
                    let map = read(&admin.session).await?;
                    if let Some(failure) = map.targets.get(&name).and_then(|target| target.failure.as_ref()) {
                        bail!("notifications do not reach all of {name}: {}", failure.why);
                    }
                }
                return done(
                    format!("{name} has accepted the test."),
                    Tested { name, elapsed_ms: text::millis(since.elapsed()) },
                );
            }
            // A test sets the number of tries back.
            if let Some(failure) = target.failure.as_ref().filter(|failure| failure.tries > 0) {
                bail!("notifications do not reach {name}: {}", failure.why);
            }
        }
        bail!(
            "no mgr has sent the test within {} s; `cairn status` shows whether one is active",
            TEST_TIMEOUT.as_secs()
        )
    }
}

/// Remove a notification target
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the target
    name: String,
}

impl Action for Remove {
    const COMMAND: &str = "notify rm";
    const RIGHT: &str = SETTINGS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Notice(NoticeCommand::Remove { name: self.name.clone() })).await?;
        done(format!("{} is no longer notified.", self.name), Removed { removed: self.name.clone() })
    }
}
