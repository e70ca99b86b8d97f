//! Tables for people.

use comfy_table::{CellAlignment, ContentArrangement, Table};
use std::borrow::Cow;
use std::fmt::Write as _;

/// A name that a user chose, in one line. A line break must not look like the start of another name.
pub fn one_line(text: &str) -> Cow<'_, str> {
    if !text.contains(char::is_control) {
        text.into()
    } else {
        text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.into() }).collect()
    }
}

/// A table of names and values, with the values aligned in one column.
pub fn table(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 2;
    let mut out = String::new();
    for (name, value) in rows {
        let _ = writeln!(out, "{name:<width$}{}", one_line(value));
    }
    out
}

/// A table with column names. Columns whose name begins with `>` are numbers and aligned to the right.
pub fn columns<const N: usize>(names: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    // The table may be wider than the terminal, so that programs that read it get one line per row.
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(names.map(|name| name.trim_start_matches('>')));
    table.add_rows(rows.into_iter().map(|row| row.map(|cell| one_line(&cell).into_owned())));
    for (column, name) in table.column_iter_mut().zip(names) {
        column.set_padding((0, 2));
        if name.starts_with('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let mut out = String::new();
    for line in table.lines() {
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest() {
        let rows = [["vms".to_owned(), "7".to_owned()], ["a".to_owned(), "1024".to_owned()]];
        assert_eq!(columns(["NAME", ">PGS"], rows), "NAME   PGS\nvms      7\na     1024\n");
        assert_eq!(columns(["NAME"], []), "NAME\n");
        assert_eq!(columns(["NAME"], [["a\nb é".to_owned()]]), "NAME\na\\nb é\n");
    }
}
