//! The JSON type of an argument. Its Rust type does not tell: a `u64` may be a count, a size or a time of day. So its parser
//! is tried on samples.

use crate::call::is;
use clap::{Arg, Command};
use utoipa::openapi::schema::{SchemaType, Type};

const INTEGERS: [&str; 4] = ["1", "2", "1500", "1073741824"];
/// What else the parsers of plain numbers take.
const SPELLINGS: [&str; 8] = ["1GiB", "1MiB", "1h", "02:00", "50%", "osd.1", "none", "auto"];

pub fn of(arg: &Arg) -> SchemaType {
    let mut probe = Command::new("probe")
        .no_binary_name(true)
        .arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
    let mut takes =
        |samples: &[&str]| samples.iter().any(|sample| probe.try_get_matches_from_mut([sample]).is_ok());
    if is::<String>(arg) || takes(&["word"]) || !takes(&INTEGERS) {
        return Type::String.into();
    }
    let is_integer = [
        is::<u8>,
        is::<u16>,
        is::<u32>,
        is::<u64>,
        is::<usize>,
        is::<i32>,
        is::<i64>,
        is::<cairn_mon_api::TaskId>,
    ]
    .iter()
    .any(|is| is(arg));
    let number = if !is_integer && takes(&["0.5"]) { Type::Number } else { Type::Integer };
    if (is_integer || is::<f64>(arg)) && !takes(&SPELLINGS) {
        number.into()
    } else {
        SchemaType::from_iter([Type::String, number])
    }
}
