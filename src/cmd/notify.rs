//! `cairn notify`: who is told by mail or webhook when something happens.

use super::output::columns;
use super::session::{Session, block_on, now_ms, unexpected};
use super::{Context, Format, is_standard, print, print_json, print_line, text};
use anyhow::{Context as _, bail};
use cairn_mon_api::notices::{Address, Encryption, Secret, Target};
use cairn_mon_api::{NoticeCommand, NoticeMap, Query, Reading, Reply, Request};
use cairn_types::Timestamp;
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Time within which the active mgr has tried to send a test: it has 30 s for it.
const TEST_TIMEOUT: Duration = Duration::from_secs(45);
/// Time between two looks at the result of a test.
const TEST_INTERVAL: Duration = Duration::from_millis(300);

/// Subcommands of `cairn notify`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Add somebody who is told
    #[command(subcommand)]
    Add(Add),
    /// List who is told, and whether it works
    Ls,
    /// Send a test, and wait for the result
    Test {
        /// Name of the target
        name: String,
    },
    /// Remove a target
    Rm {
        /// Name of the target
        name: String,
    },
}

/// Kinds of targets.
#[derive(clap::Subcommand)]
pub enum Add {
    /// Send mails
    Mail(Mail),
    /// Send JSON documents by HTTP
    Webhook {
        /// Name of the target
        name: String,
        /// Address, or - to read it from the standard input. It is not shown again
        url: String,
        /// File with a token for the header `Authorization: Bearer`
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}

/// Options of `cairn notify add mail`.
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
    /// Mail server
    #[arg(long, value_name = "HOST")]
    server: String,
    /// Port of the mail server [default: 587, with `tls` 465, with `none` 25]
    #[arg(long)]
    port: Option<u16>,
    /// Protection of the connection
    #[arg(long, value_enum, default_value = "starttls")]
    encryption: Protection,
    /// User name at the mail server
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// File with the password, or - for the standard input. It is not shown again
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
}

/// Protection of the connection to a mail server.
#[derive(Clone, Copy, clap::ValueEnum)]
enum Protection {
    /// Encrypted from the second message on
    Starttls,
    /// Encrypted from the start
    Tls,
    /// Not encrypted, for a server on each machine
    None,
}

/// Runs a subcommand of `cairn notify`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Add(add) => {
            let (name, address) = parse(add)?;
            change(context, NoticeCommand::Add { name: name.clone(), address })?;
            let line =
                format!("{name} is told from now on. `cairn notify test {name}` shows whether it works.");
            print_line(context.format, &line, &json!({"name": name}))?;
        }
        Command::Ls => ls(context)?,
        Command::Test { name } => test(context, &name)?,
        Command::Rm { name } => {
            change(context, NoticeCommand::Remove { name: name.clone() })?;
            print_line(context.format, &format!("{name} is no longer told."), &json!({"removed": name}))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn change(context: &Context, command: NoticeCommand) -> anyhow::Result<()> {
    block_on(async { Ok(context.session().await?.mon.change(Request::Notice(command)).await?) })?;
    Ok(())
}

/// Reads a secret without the line break at its end.
pub fn secret(file: &Path) -> anyhow::Result<Secret> {
    let mut text = String::new();
    match is_standard(file) {
        true => std::io::stdin().read_to_string(&mut text).context("cannot read the standard input")?,
        false => {
            text =
                std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
            text.len()
        }
    };
    Ok(Secret(text.trim_end_matches(['\r', '\n']).to_owned()))
}

fn parse(add: Add) -> anyhow::Result<(String, Address)> {
    match add {
        Add::Webhook { name, url, token_file } => {
            let url = if url == "-" { secret(Path::new("-"))? } else { Secret(url) };
            let token = token_file.as_deref().map(secret).transpose()?;
            Ok((name, Address::Webhook { url, token }))
        }
        Add::Mail(Mail { name, to, from, server, port, encryption, user, password_file }) => {
            let (encryption, usual_port) = match encryption {
                Protection::Starttls => (Encryption::StartTls, 587),
                Protection::Tls => (Encryption::Tls, 465),
                Protection::None => (Encryption::None, 25),
            };
            let from = from.or_else(|| to.first().cloned()).unwrap_or_default();
            let password = password_file.as_deref().map(secret).transpose()?;
            let (port, login) = (port.unwrap_or(usual_port), user.zip(password));
            Ok((name, Address::Mail { to, from, server, port, encryption, login }))
        }
    }
}

async fn read(session: &Session) -> anyhow::Result<NoticeMap> {
    match session.mon.read(Query::Notices).await? {
        Reading::Notices(map) => Ok(map),
        other => Err(unexpected(&other)),
    }
}

/// Kind of a target, and where it is.
fn place(target: &Target) -> (&'static str, String) {
    match &target.address {
        Address::Mail { to, server, port, .. } => ("mail", format!("{} by {server}:{port}", to.join(", "))),
        Address::Webhook { url, .. } => ("webhook", url.0.clone()),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { read(&context.session().await?).await })?;
    if context.format == Format::Json {
        let document = |(name, target): (&String, &Target)| {
            let (kind, to) = place(target);
            let failure = target.failure.as_ref();
            let failure = failure.map(|failure| json!({"since_ms": failure.since, "why": failure.why}));
            json!({
                "name": name,
                "kind": kind,
                "to": to,
                "sent_ms": target.sent_at,
                "waiting": map.waiting(name).count(),
                "failure": failure,
            })
        };
        return print_json(&map.targets.iter().map(document).collect::<Vec<Value>>());
    }
    let now = Timestamp(now_ms());
    print(&columns(
        ["NAME", "KIND", "TO", ">LAST SENT", ">WAITING", "PROBLEM"],
        map.targets.iter().map(|(name, target)| {
            let (kind, to) = place(target);
            [
                name.clone(),
                kind.to_owned(),
                to,
                target.sent_at.map_or("-".to_owned(), |at| format!("{} ago", text::age(now.since_ms(at)))),
                map.waiting(name).count().to_string(),
                target.failure.as_ref().map_or("-".to_owned(), |failure| failure.why.clone()),
            ]
        }),
    ))
}

fn test(context: &Context, name: &str) -> anyhow::Result<()> {
    let begin = Instant::now();
    block_on(async {
        let session = context.session().await?;
        let command = NoticeCommand::Test { name: name.to_owned(), asked_by: session.name.clone() };
        let reply = session.mon.change(Request::Notice(command)).await?;
        let Reply::Notice { id } = reply else { return Err(unexpected(&reply)) };
        while begin.elapsed() < TEST_TIMEOUT {
            tokio::time::sleep(TEST_INTERVAL).await;
            let map = read(&session).await?;
            let Some(target) = map.targets.get(name) else { bail!("target '{name}' was removed") };
            // A test sets the number of tries back.
            match &target.failure {
                _ if target.has >= id => return Ok(()),
                Some(failure) if failure.tries > 0 => bail!("notices do not reach {name}: {}", failure.why),
                _ => {}
            }
        }
        bail!(
            "no mgr has sent the test within {} s; `cairn status` shows whether one is active",
            TEST_TIMEOUT.as_secs()
        )
    })?;
    let document = json!({"name": name, "elapsed_ms": begin.elapsed().as_millis() as u64});
    print_line(context.format, &format!("{name} has accepted the test."), &document)
}
