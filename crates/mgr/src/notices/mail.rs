//! Notices by mail.

use super::smtp::Server;
use super::{Delivered, text};
use crate::core::notices::Message;
use cairn_mon_api::notices::Address;
use cairn_types::Fsid;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use std::time::Duration;
use tokio::sync::oneshot;

/// Pauses before further attempts for recipients that the server has deferred while it accepted others.
pub(super) const DEFERRED_PAUSES: [Duration; 2] = [Duration::from_secs(360), Duration::from_secs(1_800)];

/// Sends a message. Errors have what the mail server says.
pub(super) async fn send(fsid: Fsid, message: &Message, pauses: [Duration; 2]) -> Result<Delivered, String> {
    let Address::Mail { to, from, server, port, encryption, login } = &message.address else {
        return Err("not a mail address".to_owned());
    };
    let mailbox = |text: &String| {
        text.parse::<Mailbox>().map_err(|error| format!("invalid address {}: {error}", text.escape_debug()))
    };
    let sender = mailbox(from)?;
    // A mail that comes twice has the same id, and mail programs show it once.
    let id = format!("<notice-{}.{fsid}@{}>", message.id, sender.email.domain());
    let mut mail = lettre::Message::builder()
        .from(sender.clone())
        .subject(format!("cairn: {}", text::subject(message)))
        .message_id(Some(id))
        .header(ContentType::TEXT_PLAIN);
    let (mut recipients, mut problems) = (Vec::new(), Vec::new());
    for recipient in to {
        match mailbox(recipient) {
            Ok(recipient) => {
                recipients.push(recipient.email.clone());
                mail = mail.to(recipient);
            }
            Err(why) => problems.push(why),
        }
    }
    if recipients.is_empty() {
        return Err(problems.join("; "));
    }
    let mail = mail.body(text::text(fsid, message)).map_err(|error| error.to_string())?.formatted();

    let login = login.as_ref().map(|(user, password)| Credentials::new(user.clone(), password.0.clone()));
    let smtp = Server { host: server.clone(), port: *port, encryption: *encryption, login };
    // Not a thread of the runtime: a mgr that stops would wait for it.
    let (outcome, sent) = oneshot::channel();
    std::thread::spawn(move || {
        let mut rejected = match smtp.send(&sender.email, &recipients, &mail) {
            Ok(rejected) => rejected,
            Err(error) => return drop(outcome.send(Err(with_causes(&error)))),
        };
        problems
            .extend(rejected.iter().map(|(to, error)| format!("{to} is rejected: {}", with_causes(error))));
        let why = problems.join("; ");
        if rejected.len() == recipients.len() {
            return drop(outcome.send(Err(why)));
        }
        let _ = outcome.send(Ok(if why.is_empty() { Delivered::Fully } else { Delivered::Partly(why) }));
        for pause in pauses {
            let deferred = rejected.iter().filter(|(_, error)| error.is_transient());
            let deferred: Vec<_> = deferred.map(|(to, _)| to.clone()).collect();
            if !deferred.is_empty() {
                std::thread::sleep(pause);
                rejected = smtp.send(&sender.email, &deferred, &mail).unwrap_or(rejected);
            }
        }
    });
    sent.await.map_err(|_| "the mail could not be made")?.map_err(|why| format!("{server}:{port}: {why}"))
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.contains(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}
