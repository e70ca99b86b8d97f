//! The commands of the `ceph` program that hypervisor stacks call. Each arrives as a JSON object.

use super::{Facts, Plan, Stop, activity, auth, blocklist, hints, osds, pools, refuse, reports, xml};
use cairn_ceph::monitor as reply;
use cairn_mon_api::Request;
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The result of a command.
pub enum Output {
    /// The same as text and as JSON.
    Print(String, Value),
    Change(Vec<Request>),
    /// Changes after which the command runs again.
    Prepare(Vec<Request>),
}

pub type Outcome = Result<Output, Stop>;

/// The arguments of a command, by name.
pub struct Arguments(Value);

impl Arguments {
    /// An argument, or null.
    pub fn get(&self, name: &str) -> &Value {
        &self.0[name]
    }

    /// The texts of an argument that is a list.
    pub fn words(&self, name: &str) -> Vec<&str> {
        self.get(name).as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    }

    pub fn text(&self, name: &str) -> Result<&str, Stop> {
        self.get(name)
            .as_str()
            .ok_or_else(|| refuse(ErrorCode::INVAL, format!("the command lacks its {name}")))
    }
}

/// The words of a command; its arguments, each `NAME:TYPE` or `NAME=CHOICE|CHOICE`, with `?` if it is optional and
/// `*` if it is a list; its help; its code.
struct Command(&'static str, &'static str, &'static str, fn(Facts<'_>, &Arguments) -> Outcome);

const REMOVAL: &str = "pool:Poolname ?pool2:Poolname ?yes_i_really_really_mean_it:Bool";

#[rustfmt::skip]
const COMMANDS: &[Command] = &[
    Command("auth caps", "entity:String caps:String*", "replace the pools of a key", auth::set_capabilities),
    Command("auth get", "entity:String", "show the keyring of a client", auth::get),
    Command("auth get-key", "entity:String", "show the key of a client", auth::key),
    Command("auth get-or-create", "entity:String ?caps:String*", "create a client, and show its keyring", auth::get_or_create),
    Command("auth get-or-create-key", "entity:String ?caps:String*", "create a client, and show its key", auth::get_or_create_key),
    Command("auth list", "", "list the clients with their keys", auth::list),
    Command("auth ls", "", "list the clients with their keys", auth::list),
    Command("auth print-key", "entity:String", "show the key of a client", auth::key),
    Command("config dump", "", "show Ceph's central settings: cairn has none", reports::settings),
    Command("config get", "who:String key:String", "show a default", reports::setting),
    Command("config set", "who:String name:String value:String", "tell librbd that the settings of a pool have changed", pools::refresh_settings),
    Command("config-key get", "key:String", "show a stored value: cairn has none", reports::setting),
    Command("df", "?detail=detail", "show the space of cluster and pools", reports::df),
    Command("fsid", "", "show the id of the cluster", reports::fsid),
    Command("health", "?detail=detail", "show the health", reports::health),
    Command("log last", "?num:Int ?level=debug|info|sec|warn|error ?channel=*|cluster|audit|cephadm", "show the end of the cluster log", activity::log),
    Command("mon dump", "", "show the monitors", reports::monitors),
    Command("osd blocklist", "?range=range blocklistop=add|rm addr:EntityAddr ?expire:Float", "fence a client", blocklist::change),
    Command("osd blocklist ls", "", "show the fenced clients", blocklist::list),
    Command("osd df", "", "show the space of each OSD", osds::df),
    Command("osd dump", "", "show pools and OSDs", reports::osd_map),
    Command("osd lspools", "", "list the pools with their numbers", pools::numbers),
    Command("osd map", "pool:Poolname object:Objectname ?nspace:String", "show the PG and the OSDs of an object", osds::map_object),
    Command("osd perf", "", "show the commit time of each OSD", activity::osd_perf),
    Command("osd pool application enable", "pool:Poolname app:String ?yes_i_really_mean_it:Bool", "name a pool's use", pools::application),
    Command("osd pool create", "pool:Poolname ?pg_num:Int ?pgp_num:Int ?pool_type=replicated|erasure ?rule:String", "create a replicated pool", pools::create),
    Command("osd pool delete", REMOVAL, "remove a pool with all its data", pools::remove),
    Command("osd pool get", "pool:Poolname var:String", "show a setting of a pool", pools::get),
    Command("osd pool get-quota", "pool:Poolname", "show the quotas of a pool", pools::quota),
    Command("osd pool ls", "?detail=detail", "list the pools", pools::names),
    Command("osd pool rm", REMOVAL, "remove a pool with all its data", pools::remove),
    Command("osd pool stats", "?pool_name:Poolname", "show the load of pools", activity::pool_stats),
    Command("osd tree", "", "show the CRUSH hierarchy", osds::tree),
    Command("pg stat", "", "count the PGs by state", osds::pg_stat),
    Command("status", "", "show the state of the cluster", reports::status),
    Command("version", "", "show the release whose protocol cairn speaks", reports::version),
    Command("versions", "", "count the daemons by version", reports::versions),
];

/// Words, arguments and help of the commands that `ceph` sends to the mgr.
const MGR_COMMANDS: [(&str, &str, &str); 3] = [
    (
        "rbd task add trash remove",
        "image_id_spec:String",
        "delete an image from the trash once it has no clones",
    ),
    ("rbd task cancel", "task_id:String", "cancel a task"),
    ("rbd task list", "?task_id:String", "list the pending tasks"),
];
const FLAG_MGR: u8 = 8;
const FLAG_HIDDEN: u8 = 32;

/// The table from which `ceph` parses its command line.
fn descriptions() -> Value {
    let argument = |text: &str| {
        let (is_required, text) = (!text.starts_with('?'), text.trim_start_matches('?'));
        let (name, rest) = text.split_once([':', '=']).expect("the table has a type for each");
        let (count, rest) = (if rest.ends_with('*') { "N" } else { "1" }, rest.trim_end_matches('*'));
        if text.contains('=') {
            json!({ "name": name, "type": "CephChoices", "strings": rest, "req": is_required })
        } else {
            json!({ "name": name, "type": format!("Ceph{rest}"), "n": count, "req": is_required })
        }
    };
    let own = COMMANDS.iter().map(|&Command(words, arguments, help, _)| (words, arguments, help, 0));
    let known = own.chain(MGR_COMMANDS.map(|(words, arguments, help)| (words, arguments, help, FLAG_MGR)));
    // `ceph` tries only the entries that match the most words. With one for each beginning of a command, it sends all
    // other lines too, and their errors can name cairn's command.
    let beginnings =
        known.clone().flat_map(|(words, ..)| words.match_indices(' ').map(|(at, _)| &words[..at]));
    let beginnings: BTreeSet<&str> = beginnings.chain([""]).filter(|words| find(words).is_none()).collect();
    let all = known.chain(beginnings.into_iter().map(|words| (words, "?words:String*", "", FLAG_HIDDEN)));
    let described = all.enumerate().map(|(at, (words, arguments, help, flags))| {
        let signature =
            words.split_whitespace().map(Value::from).chain(arguments.split_whitespace().map(argument));
        let signature = Vec::from_iter(signature);
        (
            format!("cmd{at:03}"),
            json!({ "sig": signature, "help": help, "module": "mon", "perm": "r", "flags": flags }),
        )
    });
    Map::from_iter(described).into()
}

fn find(words: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.0 == words)
}

pub fn plan(facts: Facts<'_>, tid: u64, json: &str) -> Result<Plan, Stop> {
    let parsed = serde_json::from_str(json);
    let arguments =
        Arguments(parsed.map_err(|error| refuse(ErrorCode::INVAL, format!("invalid command: {error}")))?);
    let send = |output| Ok(Plan::Send(reply::command(tid, ErrorCode::OK, "", output)));
    let words = match arguments.text("prefix").unwrap_or_default() {
        "get_command_descriptions" => return send(descriptions().to_string()),
        // Its name up to Ceph 15.
        "osd blacklist" => "osd blocklist",
        words => words,
    };
    let Some(Command(.., run)) = find(words) else {
        let line = format!("{words} {}", arguments.words("words").join(" "));
        return Err(refuse(ErrorCode::INVAL, hints::refusal(line.trim())));
    };
    match (run(facts, &arguments)?, arguments.get("format").as_str()) {
        (Output::Change(requests), _) => Ok(Plan::Change(requests)),
        (Output::Prepare(requests), _) => Ok(Plan::Prepare(requests)),
        (Output::Print(text, _), None | Some("plain")) => send(text),
        (Output::Print(_, json), Some("json")) => send(json.to_string()),
        (Output::Print(_, json), Some("json-pretty")) => send(format!("{json:#}\n")),
        (Output::Print(_, json), Some("xml" | "xml-pretty")) => send(xml::document(words, &json)),
        _ => Err(refuse(ErrorCode::INVAL, "the format must be plain, json, json-pretty or xml")),
    }
}
