//! The metadata of an image in a manifest.

use cairn_client::image::Metadata;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// In JSON, an object whose values are strings, or lists of bytes if they are not UTF-8.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, Value>", into = "BTreeMap<String, Value>")]
pub struct SavedMetadata(pub Metadata);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Value {
    Text(String),
    Bytes(Vec<u8>),
}

impl SavedMetadata {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<BTreeMap<String, Value>> for SavedMetadata {
    fn from(saved: BTreeMap<String, Value>) -> SavedMetadata {
        let bytes = |value| match value {
            Value::Text(text) => text.into_bytes(),
            Value::Bytes(bytes) => bytes,
        };
        SavedMetadata(saved.into_iter().map(|(key, value)| (key, bytes(value))).collect())
    }
}

impl From<SavedMetadata> for BTreeMap<String, Value> {
    fn from(SavedMetadata(metadata): SavedMetadata) -> Self {
        let value =
            |bytes| String::from_utf8(bytes).map_or_else(|it| Value::Bytes(it.into_bytes()), Value::Text);
        metadata.into_iter().map(|(key, bytes)| (key, value(bytes))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_bytes() {
        let saved = SavedMetadata([("a".into(), b"1".to_vec()), ("b".into(), vec![0xff, 0])].into());
        let json = r#"{"a":"1","b":[255,0]}"#;
        assert_eq!(serde_json::to_string(&saved).unwrap(), json);
        assert_eq!(serde_json::from_str::<SavedMetadata>(json).unwrap(), saved);
    }
}
