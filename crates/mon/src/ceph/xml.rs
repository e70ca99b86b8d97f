//! `--format xml`: the JSON of a command, under the names that Ceph gives to its root and to the items of its lists.

use serde_json::Value;

fn root(command: &str) -> &str {
    match command {
        "df" => "stats",
        "mon dump" => "monmap",
        "osd dump" => "osdmap",
        "osd lspools" | "osd pool ls" => "pools",
        "osd pool get" => "pool",
        "osd pool get-quota" => "pool_quotas",
        "osd blocklist ls" => "blocklist",
        "osd tree" => "tree",
        "osd df" => "df",
        _ if command.starts_with("auth ") => "auth",
        _ => command,
    }
}

fn item_name(list: &str, item: &Value) -> &'static str {
    match list {
        "pools" if item.is_string() => "pool_name",
        "pools" => "pool",
        "mons" | "quorum_names" => "mon",
        "osds" => "osd_info",
        "up" | "acting" => "osd",
        "children" => "child",
        "addrvec" => "addr",
        "blocklist" => "entry",
        "num_pg_by_state" => "state",
        "auth" | "auth_dump" => "auth_entities",
        _ => "item",
    }
}

fn element(name: &str, value: &Value) -> String {
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    let name = if name.starts_with(char::is_alphabetic) { name } else { format!("_{name}") };
    let content = match value {
        Value::Object(fields) => fields.iter().map(|(name, value)| element(name, value)).collect(),
        Value::Array(items) => items.iter().map(|item| element(item_name(&name, item), item)).collect(),
        // XML has no way to write most control characters.
        Value::String(text) => text
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace(char::is_control, " "),
        Value::Null => String::new(),
        other => other.to_string(),
    };
    format!("<{name}>{content}</{name}>")
}

pub fn document(command: &str, json: &Value) -> String {
    element(root(command), json)
}
