//! Checks the YAML of cloud-init user data. They run once, and cloud-init skips all of a document that it cannot load.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Complaints of libyaml about text that cloud-init's parser, PyYAML, may accept.
const STRICTER_THAN_PYYAML: [&str; 5] = [
    "found a tab character where an indentation space is expected",
    "found unexpected ':'",
    "found invalid Unicode character escape code",
    "found unknown directive name",
    "found incompatible YAML document",
];

/// A mapping with any keys.
#[derive(Deserialize)]
struct Settings {}

/// Fails if they are a `#cloud-config` document that cloud-init would skip. The error has none of their text, which may
/// be secret.
pub fn check(user_data: &[u8]) -> Result<(), String> {
    // Scripts and archives need not be text.
    let Ok(text) = cairn_files::text::decode(user_data) else { return Ok(()) };
    let start = text.trim_start().to_lowercase();
    if !start.starts_with("#cloud-config") || start.starts_with("#cloud-config-jsonp") {
        return Ok(());
    }
    if let Err(error) = yaml_serde::from_str::<IgnoredAny>(&text) {
        let why = error.to_string();
        if STRICTER_THAN_PYYAML.iter().any(|complaint| why.contains(complaint)) {
            return Ok(());
        }
        return Err(format!("invalid YAML in the user data: {why}"));
    }
    if !start.starts_with("#cloud-config-archive") && yaml_serde::from_str::<Option<Settings>>(&text).is_err()
    {
        return Err(
            "invalid user data: #cloud-config must have keys with values, such as `hostname: web`".to_owned()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(yaml: &str) -> Result<(), String> {
        check(format!("#cloud-config\n{yaml}").as_bytes())
    }

    /// `yaml.safe_load` of PyYAML 6.0 returns a dictionary or nothing for each.
    #[test]
    fn what_cloud_init_loads_is_accepted() {
        for yaml in [
            "",
            "---\n",
            "{}",
            "a: 1\na: 2\n1: yes\n~: 0777\n",
            "---\nbase: &base {a: 1}\nmore:\n  <<: *base\n...\n",
            "packages: [\nvim,\ngit\n]\n",
            "a:\n  b: \"one\ntwo\"\n",
            "runcmd:\n- [wget, http://example.org/a]\n",
            "content: !!binary |\n  AAAA\nbig: 123456789012345678901234567890123456789012\n",
            "content: |\n  \tindented\n",
            "a: {b:, c:}\n",
            "motd: \"\\ud83d\\ude00 \\/\"\n",
            "%OWN directive\n---\na: 1\n",
            "%YAML 1.3\n---\na: 1\n",
            "a: 1\r\nb: 2\r\n",
        ] {
            assert_eq!(checked(yaml), Ok(()), "{yaml}");
        }
        for other in
            ["#!/bin/sh\n[", "## template: jinja\n#cloud-config\n{% if a %}", "#cloud-config-archive\n- a\n"]
        {
            assert_eq!(check(other.as_bytes()), Ok(()), "{other}");
        }
    }

    #[test]
    fn what_it_would_skip_is_refused_with_its_line_and_without_its_text() {
        for (yaml, why) in [
            ("users:\n  - name: secret\n   shell: sh\n", "line 4"),
            ("password: secret: 1\n", "line 2"),
            ("packages: [secret\n", "line 2"),
            ("a:\n\tb: secret\n", "line 3"),
            ("password: *secret\n", "unknown anchor"),
            ("a: secret\n---\nb: 2\n", "more than one document"),
            ("password:secret\n", "keys with values"),
            ("- secret\n", "keys with values"),
        ] {
            let error = checked(yaml).unwrap_err();
            assert!(error.contains(why) && !error.contains("secret"), "{yaml}: {error}");
        }
    }
}
