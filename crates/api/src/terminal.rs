//! Emulates a terminal for the web UI, which only gets rows of text. Without I/O.

use serde::Serialize;
use std::cell::Cell;
use std::num::NonZeroU16;
use std::panic::{AssertUnwindSafe, catch_unwind};
use vt100::{Color, Parser};

/// Rows that are kept above the screen.
const SCROLLBACK: usize = 500;

thread_local!(static IS_CONTAINED: Cell<bool> = const { Cell::new(false) });

/// Whether a panic of this thread ends only a terminal. A guest chooses what the emulator reads, and must not end a daemon.
pub fn is_panic_contained() -> bool {
    IS_CONTAINED.get()
}

pub struct Terminal(Parser);

/// What the page shows.
#[derive(Serialize)]
pub struct Picture {
    /// Each row has pieces of text with the names of their styles.
    rows: Vec<Vec<(String, String)>>,
    application_cursor: bool,
    bracketed_paste: bool,
}

/// The nearest of the eight ANSI colours.
fn basic(color: Color) -> Option<u8> {
    let bits =
        |parts: [u8; 3], half| parts.iter().rev().fold(0, |bits, part| bits << 1 | u8::from(*part >= half));
    Some(match color {
        Color::Default => return None,
        Color::Idx(index @ ..16) => index % 8,
        Color::Idx(index @ 16..232) => bits([(index - 16) / 36, (index - 16) / 6 % 6, (index - 16) % 6], 2),
        Color::Idx(grey) => bits([grey; 3], 242),
        Color::Rgb(red, green, blue) => bits([red, green, blue], 128),
    })
}

fn style(cell: &vt100::Cell, has_cursor: bool) -> String {
    let (mut front, mut back) = (basic(cell.fgcolor()), basic(cell.bgcolor()));
    if cell.inverse() != has_cursor {
        (front, back) = (back.or(Some(0)), front.or(Some(7)));
    }
    let names = [
        front.map(|it| format!("f{it}")),
        back.map(|it| format!("b{it}")),
        cell.bold().then(|| "bold".to_owned()),
        cell.underline().then(|| "under".to_owned()),
    ];
    names.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

impl Terminal {
    pub fn new(rows: u16, columns: u16) -> Terminal {
        let size = |cells| NonZeroU16::new(cells).unwrap_or(NonZeroU16::MIN);
        Terminal(Parser::new(size(rows), size(columns), SCROLLBACK))
    }

    fn contained<T>(&mut self, work: impl FnOnce(&mut Parser) -> T) -> Result<T, &'static str> {
        IS_CONTAINED.set(true);
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut self.0)));
        IS_CONTAINED.set(false);
        result.map_err(|_| "its output cannot be shown")
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        self.contained(|parser| parser.process(bytes))
    }

    /// Looks so many rows further up.
    pub fn scroll(&mut self, rows: isize) -> Result<(), &'static str> {
        self.contained(|parser| {
            let screen = parser.screen_mut();
            screen.set_scrollback(screen.scrollback().saturating_add_signed(rows));
        })
    }

    pub fn picture(&mut self) -> Result<Picture, &'static str> {
        self.contained(|parser| {
            let screen = parser.screen();
            let cursor =
                (!screen.hide_cursor() && screen.scrollback() == 0).then(|| screen.cursor_position());
            let row = |row| {
                let mut pieces: Vec<(String, String)> = Vec::new();
                for (column, cell) in (0..)
                    .map_while(|column| Some((column, screen.cell(row, column)?)))
                    .filter(|(_, cell)| !cell.is_wide_continuation())
                {
                    let (text, style) = (
                        if cell.has_contents() { cell.contents() } else { " " },
                        style(cell, cursor == Some((row, column))),
                    );
                    match pieces.last_mut().filter(|last| last.1 == style) {
                        Some(last) => last.0 += text,
                        None => pieces.push((text.to_owned(), style)),
                    }
                }
                if let Some((text, _)) = pieces.last_mut().filter(|last| last.1.is_empty()) {
                    text.truncate(text.trim_end().len());
                }
                pieces
            };
            Picture {
                rows: (0..screen.size().0.get()).map(row).collect(),
                application_cursor: screen.application_cursor(),
                bracketed_paste: screen.bracketed_paste(),
            }
        })
    }
}

#[test]
fn output_becomes_rows_of_text() {
    let mut terminal = Terminal::new(2, 10);
    terminal.write(b"gone\r\n\x1b]0;title\x07\x1b[1;31m<b>\x1b[m x\r\n$").unwrap();
    let rows = serde_json::json!([[["<b>", "f1 bold"], [" x", ""]], [["$", ""], [" ", "f0 b7"], ["", ""]]]);
    assert_eq!(serde_json::json!(terminal.picture().unwrap().rows), rows);
    terminal.scroll(isize::MAX).unwrap();
    assert_eq!(terminal.picture().unwrap().rows[0][0].0, "gone");
}
