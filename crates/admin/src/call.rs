//! A request as a command line and as JSON. Both go through the same parser, so they have the same defaults and checks.

use crate::text::{Size, parse_typed_size};
use crate::{Action, Refused};
use cairn_types::ShellWord;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches};
use serde_json::Value;
use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;
use utoipa::openapi::schema::{AdditionalProperties, ArrayBuilder, ObjectBuilder, SchemaType, Type};
use utoipa::openapi::{RefOr, Schema};

/// An option whose value is a file on the command line, and that file's text in the API. Audit entries have `FILE`.
#[derive(Clone)]
pub struct Content(pub OsString);

impl From<OsString> for Content {
    fn from(given: OsString) -> Content {
        Content(given)
    }
}

/// A secret on the command line. Audit entries have `-`.
#[derive(Clone)]
pub struct Hidden(pub String);

impl From<String> for Hidden {
    fn from(given: String) -> Hidden {
        Hidden(given)
    }
}

/// A request, with the command line that does the same.
pub struct Call<A> {
    /// What is asked for.
    pub request: A,
    /// Without secrets, defaults and global options, and in one spelling.
    pub(crate) command: String,
}

pub(crate) fn parser<A: Action>() -> Command {
    A::augment_args(Command::new(A::COMMAND).no_binary_name(true))
}

impl<A: Action> Call<A> {
    /// Parses what follows the action's words on a command line.
    pub fn parse(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, Refused> {
        let matches = parser::<A>().try_get_matches_from(arguments);
        matches.and_then(|matches| Call::from_arg_matches(&matches)).map_err(|error| refusal(&error))
    }

    /// Parses an object with a field for each argument. `null` is the same as a missing field.
    pub fn from_json(fields: &Value) -> Result<Self, Refused> {
        Call::parse(arguments(&parser::<A>(), fields).map_err(Refused::Invalid)?)
    }
}

/// The reason in an error of the parser, without its advice on usage.
pub fn refusal(error: &clap::Error) -> Refused {
    if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Refused::Invalid("a subcommand is missing; --help lists them".to_owned());
    }
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    Refused::Invalid(first.lines().map(str::trim).collect::<Vec<_>>().join(" "))
}

impl<A: Action> FromArgMatches for Call<A> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Call { request: A::from_arg_matches(matches)?, command: command_line(&parser::<A>(), matches) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Call::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<A: Action> clap::Args for Call<A> {
    fn augment_args(command: Command) -> Command {
        A::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        A::augment_args_for_update(command)
    }
}

pub(crate) fn is<T: 'static>(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<T>()
}

fn is_flag(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue)
}

fn is_list(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

/// The arguments that the API has, by the names of their fields. It has none that is a path on the server.
fn fields_of(parser: &Command) -> impl Iterator<Item = (String, &Arg)> {
    let name = |arg: &Arg| {
        arg.get_long().unwrap_or(arg.get_id().as_str()).trim_end_matches("-file").replace('-', "_")
    };
    parser.get_arguments().filter(|arg| !is::<PathBuf>(arg)).map(move |arg| (name(arg), arg))
}

fn arguments(parser: &Command, fields: &Value) -> Result<Vec<String>, String> {
    let fields = fields.as_object().ok_or("the request must be a JSON object")?;
    let known: Vec<String> = fields_of(parser).map(|(name, _)| name).collect();
    if let Some(unknown) = fields.keys().find(|name| !known.contains(name)) {
        return Err(format!(
            "unknown field '{}': the fields are {}",
            unknown.escape_debug(),
            known.join(", ")
        ));
    }
    let (mut options, mut positional) = (Vec::new(), vec!["--".to_owned()]);
    for (name, arg) in fields_of(parser) {
        let values = match fields.get(&name) {
            None | Some(Value::Null) => &[][..],
            Some(Value::Array(values)) if is_list(arg) => values,
            Some(value) => std::slice::from_ref(value),
        };
        if values.is_empty() && arg.is_required_set() {
            return Err(format!("the field '{name}' is missing"));
        }
        for value in values {
            let text = match value {
                Value::Bool(is_set) if is_flag(arg) => {
                    options.extend(arg.get_long().filter(|_| *is_set).map(|long| format!("--{long}")));
                    continue;
                }
                _ if is_flag(arg) => return Err(format!("the field '{name}' must be true or false")),
                Value::String(text) => text.clone(),
                Value::Number(_) | Value::Bool(_) => value.to_string(),
                _ => return Err(format!("the field '{name}' must be a text or a number")),
            };
            match arg.get_long() {
                Some(long) => options.push(format!("--{long}={text}")),
                None => positional.push(text),
            }
        }
    }
    options.append(&mut positional);
    Ok(options)
}

fn command_line(parser: &Command, matches: &ArgMatches) -> String {
    let (mut positional, mut options) = (String::new(), String::new());
    for arg in parser.get_arguments() {
        let id = arg.get_id().as_str();
        if matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let values = || matches.get_raw(id).into_iter().flatten();
        if values().eq(arg.get_default_values().iter().map(|default| default.as_os_str())) {
            continue;
        }
        for value in values().map(|value| spelling(arg, &value.to_string_lossy())) {
            match arg.get_long() {
                Some(long) if is_flag(arg) => options += &format!(" --{long}"),
                Some(long) => options += &format!(" --{long} {}", ShellWord(&value)),
                None => positional += &format!(" {}", ShellWord(&value)),
            }
        }
    }
    format!("cairn {}{positional}{options}", parser.get_name())
}

/// A value as the audit log has it.
fn spelling(arg: &Arg, value: &str) -> String {
    let is_named = |start: &str| arg.get_value_names().is_some_and(|names| names[0].starts_with(start));
    match parse_typed_size(value) {
        _ if is::<Content>(arg) => "FILE".to_owned(),
        _ if is::<Hidden>(arg) => "-".to_owned(),
        // A URL may have a password or a signature.
        _ if is_named("FILE") || is_named("URL") => cairn_files::Origin::of(value.as_ref()).to_string(),
        Ok(Size { bytes: bytes @ Size::PLAUSIBLE_MIN.., is_relative: false, .. }) if is_named("SIZE") => {
            bytes.to_string()
        }
        _ => value.to_owned(),
    }
}

/// Describes the JSON of a request.
pub(crate) fn schema(parser: &Command) -> RefOr<Schema> {
    let mut object = ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false)));
    for (name, arg) in fields_of(parser) {
        let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        if is::<Content>(arg) {
            help = format!("The text itself, for which the command takes a file: {help}");
        }
        let choices: Vec<String> =
            arg.get_possible_values().iter().map(|value| value.get_name().into()).collect();
        let value = ObjectBuilder::new().description(Some(help));
        let value = if is_flag(arg) {
            value.schema_type(Type::Boolean)
        } else if choices.is_empty() {
            value.schema_type(crate::value_type::of(arg))
        } else if choices == ["true", "false"] {
            // Requests may also give it as a string, as on the command line.
            let forms: [Value; 4] = [true.into(), false.into(), "true".into(), "false".into()];
            value.schema_type(SchemaType::from_iter([Type::Boolean, Type::String])).enum_values(Some(forms))
        } else {
            value.schema_type(Type::String).enum_values(Some(choices))
        };
        object = if is_list(arg) {
            object.property(&name, ArrayBuilder::new().items(value))
        } else {
            object.property(&name, value)
        };
        if arg.is_required_set() {
            object = object.required(name);
        }
    }
    object.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actions::{image, notify, peer, pool, transfer, user};
    use crate::vm::actions::create;
    use serde_json::json;

    fn of_json<A: Action>(fields: &Value) -> String {
        Call::<A>::from_json(fields).map_or_else(|why| why.to_string(), |call| call.command)
    }

    fn of_line<A: Action>(line: &str) -> String {
        Call::<A>::parse(line.split(' ')).unwrap().command
    }

    #[test]
    fn all_spellings_have_one_audit_entry() {
        let pool = json!({"name": "my vms", "size": 2, "application": "web"});
        assert_eq!(of_json::<pool::Create>(&pool), "cairn pool create 'my vms' --size 2 --application web");
        let entry = "cairn image create vms/a --size 1073741824";
        assert_eq!(of_line::<image::Create>("--size=1G --object-size 4MiB vms/a"), entry);
        for size in [json!(1 << 30), json!("1 GB")] {
            assert_eq!(
                of_json::<image::Create>(&json!({"size": size, "name": "vms/a", "object_size": null})),
                entry
            );
        }
    }

    #[test]
    fn secrets_stay_out_of_the_audit_log() {
        assert_eq!(of_line::<peer::Add>("away hunter2"), "cairn peer add away -");
        let hook = json!({"name": "chat", "url": "http://localhost/hunter2", "token": "hunter2"});
        assert_eq!(of_json::<notify::Webhook>(&hook), "cairn notify add webhook chat - --token-file FILE");
        assert!(!of_json::<user::Passwd>(&json!({"name": "a", "password": "hunter2"})).contains("hunter2"));
        let url = "http://a:hunter2@localhost/disk?key=hunter2";
        assert!(!of_line::<transfer::Import>(&format!("{url} vms/a")).contains("hunter2"));
        assert!(!of_line::<create::Create>(&format!("a --from {url}")).contains("hunter2"));
    }

    #[test]
    fn a_value_never_becomes_an_option() {
        assert_eq!(of_json::<user::Remove>(&json!({"name": "--help"})), "cairn user rm --help");
        assert_eq!(
            of_json::<image::Remove>(&json!({"name": "vms/a --force"})),
            "cairn image rm 'vms/a --force'"
        );
    }

    #[test]
    fn fields_have_their_real_types_and_still_take_text() {
        let described = json!(schema(&parser::<create::Create>()));
        for (field, kind) in [
            ("name", json!("string")),
            ("cpus", json!("integer")),
            ("memory", json!(["string", "integer"])),
            ("uefi", json!("boolean")),
        ] {
            assert_eq!(described["properties"][field]["type"], kind, "{field}");
        }
        assert_eq!(of_json::<pool::Create>(&json!({"name": 7, "size": "2"})), "cairn pool create 7 --size 2");
    }

    #[test]
    fn wrong_fields_are_named() {
        for (fields, why) in [
            (json!([]), "must be a JSON object"),
            (json!({}), "'name' is missing"),
            (json!({"name": ["a", "b"]}), "'name' must be a text"),
            (json!({"name": "a", "uefi": "false"}), "'uefi' must be true or false"),
            (json!({"name": "a", "disk": 32}), "32GiB"),
            // A file of the server.
            (json!({"name": "a", "kernel": "vmlinuz"}), "unknown field 'kernel'"),
        ] {
            let said = of_json::<create::Create>(&fields);
            assert!(said.contains(why), "{fields}: {said}");
        }
    }
}
