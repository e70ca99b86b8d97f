//! What QEMU writes to its standard error.

use super::command::PROGRAM;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::time::{Duration, Instant};

/// A longer line is split, bytes.
const LINE_LEN_MAX: u64 = 4096;
/// Lines that are kept: an error, its cause, and a hint.
const LINES_MAX: usize = 3;
/// A line that is older when QEMU ends is not about its end.
const AGE_MAX: Duration = Duration::from_secs(10);

/// Copies the messages to the log until QEMU ends, and returns its last errors.
pub fn relay(messages: impl Read, mut log: impl Write) -> Option<String> {
    let (mut messages, mut line, mut last) = (BufReader::new(messages), Vec::new(), VecDeque::new());
    while messages.by_ref().take(LINE_LEN_MAX).read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
        // QEMU must not wait for a full disk.
        let _ = log.write_all(&line);
        if let Some(error) = error(&String::from_utf8_lossy(&line)) {
            last.truncate(LINES_MAX - 1);
            last.push_front((Instant::now(), error.to_owned()));
        }
        line.clear();
    }
    let recent = last.into_iter().rev().filter(|(at, _)| at.elapsed() < AGE_MAX);
    recent.map(|(_, error)| error).reduce(|all, error| format!("{all}; {error}"))
}

/// A line without the time, QEMU's name and the option that it repeats.
fn error(line: &str) -> Option<&str> {
    let text = line.split_once(&format!("{PROGRAM}: ")).map_or(line, |(_, text)| text).trim();
    let text = text.split_once(": ").filter(|_| text.starts_with('-')).map_or(text, |(_, text)| text);
    (!text.is_empty() && !text.starts_with("warning: ")).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_gets_everything_and_the_user_the_last_errors() {
        let (written, mut log) = (include_bytes!("../../tests/data/qemu-errors.txt"), Vec::new());
        assert_eq!(
            relay(&written[..], &mut log).unwrap(),
            "Use -machine help to list supported machines; TCG doesn't support requested features; \
             'nothing' is not a valid device model name"
        );
        assert_eq!(log, written);
        assert_eq!(relay(&b"\n"[..], log), None);
    }
}
