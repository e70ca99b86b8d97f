//! The commands of the `ceph` program that hypervisor stacks call. Each arrives as a JSON object.

use super::{Facts, Plan, Stop, blocklist, pools, refuse, reports};
use cairn_ceph::monitor as reply;
use cairn_mon_api::Request;
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};

/// The result of a command.
pub enum Output {
    /// The same as text and as JSON.
    Print(String, Value),
    Change(Vec<Request>),
}

pub type Outcome = Result<Output, Stop>;

/// The arguments of a command, by name.
pub struct Arguments(Value);

impl Arguments {
    /// An argument, or null.
    pub fn get(&self, name: &str) -> &Value {
        &self.0[name]
    }

    pub fn text(&self, name: &str) -> Result<&str, Stop> {
        self.get(name)
            .as_str()
            .ok_or_else(|| refuse(ErrorCode::INVAL, format!("the command lacks its {name}")))
    }
}

/// The words of a command; its arguments, each `NAME:TYPE` or `NAME=CHOICE|CHOICE`, with `?` if it is optional; its
/// help; its code.
struct Command(&'static str, &'static str, &'static str, fn(Facts<'_>, &Arguments) -> Outcome);

const REMOVAL: &str = "pool:Poolname ?pool2:Poolname ?yes_i_really_really_mean_it:Bool";

#[rustfmt::skip]
const COMMANDS: &[Command] = &[
    Command("auth get-key", "entity:String", "show the caller's own key", reports::key),
    Command("config dump", "", "show Ceph's central settings: cairn has none", reports::settings),
    Command("config get", "who:String key:String", "show a default", reports::setting),
    Command("config-key get", "key:String", "show a stored value: cairn has none", reports::setting),
    Command("df", "?detail=detail", "show the space of cluster and pools", reports::df),
    Command("fsid", "", "show the id of the cluster", reports::fsid),
    Command("health", "?detail=detail", "show the health", reports::health),
    Command("mon dump", "", "show the monitors", reports::monitors),
    Command("osd blocklist", "?range=range blocklistop=add|rm addr:EntityAddr ?expire:Float", "fence a client", blocklist::change),
    Command("osd blocklist ls", "", "show the fenced clients", blocklist::list),
    Command("osd dump", "", "show pools and OSDs", reports::osd_map),
    Command("osd lspools", "", "list the pools with their numbers", pools::numbers),
    Command("osd pool application enable", "pool:Poolname app:String ?yes_i_really_mean_it:Bool", "name a pool's use", pools::application),
    Command("osd pool create", "pool:Poolname ?pg_num:Int ?pgp_num:Int", "create a replicated pool", pools::create),
    Command("osd pool delete", REMOVAL, "remove a pool with all its data", pools::remove),
    Command("osd pool get", "pool:Poolname var=size|min_size|pg_num|pgp_num", "show a setting of a pool", pools::get),
    Command("osd pool get-quota", "pool:Poolname", "show the quotas of a pool", pools::quota),
    Command("osd pool ls", "", "list the pools", pools::names),
    Command("osd pool rm", REMOVAL, "remove a pool with all its data", pools::remove),
    Command("status", "", "show the state of the cluster", reports::status),
    Command("version", "", "show the release whose protocol cairn speaks", reports::version),
];

/// The table from which `ceph` parses its command line.
fn descriptions() -> Value {
    let argument = |text: &str| {
        let (is_required, text) = (!text.starts_with('?'), text.trim_start_matches('?'));
        let (name, rest) = text.split_once([':', '=']).expect("the table has a type for each");
        match text.contains('=') {
            true => json!({ "name": name, "type": "CephChoices", "strings": rest, "req": is_required }),
            false => json!({ "name": name, "type": format!("Ceph{rest}"), "req": is_required }),
        }
    };
    let described = COMMANDS.iter().enumerate().map(|(at, Command(words, arguments, help, _))| {
        let signature = words.split(' ').map(Value::from).chain(arguments.split_whitespace().map(argument));
        let signature = Vec::from_iter(signature);
        (
            format!("cmd{at:03}"),
            json!({ "sig": signature, "help": help, "module": "mon", "perm": "r", "flags": 0 }),
        )
    });
    Map::from_iter(described).into()
}

pub fn plan(facts: Facts<'_>, tid: u64, json: &str) -> Result<Plan, Stop> {
    let parsed = serde_json::from_str(json);
    let arguments =
        Arguments(parsed.map_err(|error| refuse(ErrorCode::INVAL, format!("invalid command: {error}")))?);
    let send = |output| Ok(Plan::Send(reply::command(tid, ErrorCode::OK, "", output)));
    let words = match arguments.text("prefix")? {
        "get_command_descriptions" => return send(descriptions().to_string()),
        // Its name up to Ceph 15.
        "osd blacklist" => "osd blocklist",
        words => words,
    };
    let Some(Command(.., run)) = COMMANDS.iter().find(|command| command.0 == words) else {
        let words: String = words.escape_debug().take(64).collect();
        return Err(refuse(ErrorCode::INVAL, format!("cairn does not have '{words}': see `cairn --help`")));
    };
    match (run(facts, &arguments)?, arguments.get("format").as_str()) {
        (Output::Change(requests), _) => Ok(Plan::Change(requests)),
        (Output::Print(text, _), None | Some("plain")) => send(text),
        (Output::Print(_, json), Some("json")) => send(json.to_string()),
        (Output::Print(_, json), Some("json-pretty")) => send(format!("{json:#}\n")),
        _ => Err(refuse(ErrorCode::INVAL, "the format must be plain, json or json-pretty")),
    }
}
