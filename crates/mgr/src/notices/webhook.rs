//! Notices as HTTP POST, in the form that the receiving service documents.

use super::text;
use crate::core::notices::Message;
use bytes::Bytes;
use cairn_fetch::{check, send as fetch};
use cairn_mon_api::notices::{Address, NoticeEvent, Payload};
use cairn_types::{Fsid, Severity};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Uri};
use serde_json::json;

/// Bytes of text. Slack splits a message after 4,000 characters, and ntfy makes a file of more than 4,096 bytes.
const TEXT_MAX: usize = 3_800;
/// Discord rejects more than 2,000 characters.
const DISCORD_MAX: usize = 1_990;
const TITLE_MAX: usize = 200;

/// Sends a message. Errors do not name the URL, which is a secret.
pub(super) async fn send(fsid: Fsid, message: &Message) -> Result<(), String> {
    check(&fetch(request(fsid, message)?, 0).await?)
}

pub(super) fn request(fsid: Fsid, message: &Message) -> Result<Request<Bytes>, String> {
    let Address::Webhook { url, token, payload } = &message.address else {
        return Err("not a webhook".to_owned());
    };
    let (mut request, mut kind) = (Request::post(&url.0), "application/json");
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {}", token.0));
    }
    let (title, text) = (format!("cairn: {}", text::subject(message)), text::text(fsid, message));
    let body = match payload.or_else(|| request.uri_ref().map(detect)).unwrap_or(Payload::Json) {
        Payload::Json => text::json(fsid, message).to_string(),
        Payload::Slack => {
            let text = clip(&text, TEXT_MAX).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json!({"text": text, "mrkdwn": false}).to_string()
        }
        Payload::Discord => {
            // Names in a block of code are not read as Markdown.
            let content = format!("```\n{}```", clip(&text.replace("``", "`\u{200b}`\u{200b}"), DISCORD_MAX));
            json!({"content": content, "allowed_mentions": {"parse": []}}).to_string()
        }
        Payload::Teams => {
            // Unlike a TextBlock, a TextRun has no Markdown.
            let block =
                |line: &str| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]});
            let lines: Vec<_> =
                clip(&text, TEXT_MAX).lines().filter(|line| !line.is_empty()).map(block).collect();
            // Workflows that users have written read the usual fields.
            let mut document = text::json(fsid, message);
            document["type"] = json!("message");
            document["attachments"] = json!([{
                "contentType": "application/vnd.microsoft.card.adaptive",
                "contentUrl": null,
                "content": {
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                    "type": "AdaptiveCard",
                    "version": "1.2",
                    "body": lines,
                },
            }]);
            document.to_string()
        }
        Payload::Ntfy => {
            let title = title[..title.floor_char_boundary(TITLE_MAX)].replace(char::is_control, " ");
            let is_urgent = message.events.iter().any(|(.., event)| is_urgent(event));
            // ntfy reads UTF-8, which a header takes only as bytes.
            request = request
                .header("Title", title.into_bytes())
                .header("Priority", if is_urgent { "high" } else { "default" });
            kind = "text/plain; charset=utf-8";
            clip(&text, TEXT_MAX)
        }
    };
    let request = request.header(CONTENT_TYPE, kind).body(Bytes::from(body));
    request.map_err(|_| "the URL or the token has characters that HTTP does not allow".to_owned())
}

/// Recognizes the public services. URLs at which they read any JSON keep getting that.
pub(super) fn detect(url: &Uri) -> Payload {
    let host = format!(".{}", url.host().unwrap_or_default().to_ascii_lowercase());
    let is_at = |domains: &[&str]| domains.iter().any(|domain| host.ends_with(domain));
    let has_template = url.query().is_some_and(|query| query.contains("tpl=") || query.contains("template="));
    if is_at(&[".discord.com", ".discordapp.com"]) {
        if url.path().ends_with("/slack") { Payload::Slack } else { Payload::Discord }
    } else if is_at(&[".hooks.slack.com"]) && url.path().starts_with("/services/") {
        Payload::Slack
    } else if is_at(&[".logic.azure.com", ".api.powerplatform.com"]) {
        Payload::Teams
    } else if host.starts_with(".ntfy.") && !has_template {
        Payload::Ntfy
    } else {
        Payload::Json
    }
}

fn is_urgent(event: &NoticeEvent) -> bool {
    match event {
        NoticeEvent::Health { level: Some(level), .. } => level.severity == Severity::Error,
        NoticeEvent::Quorum(event) => event.is_lost,
        _ => false,
    }
}

/// Cuts the middle out of a long text. Its end has the newest events, and names the cluster.
fn clip(text: &str, len_max: usize) -> String {
    const GAP: &str = "\n[…]\n";
    if text.len() <= len_max {
        return text.to_owned();
    }
    let half = (len_max - GAP.len()) / 2;
    [&text[..text.floor_char_boundary(half)], GAP, &text[text.ceil_char_boundary(text.len() - half)..]]
        .concat()
}
