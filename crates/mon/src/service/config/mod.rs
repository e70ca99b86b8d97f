//! The service for the settings of daemons and clients.

use super::limits::{CONFIG_VALUE_LEN_MAX, MAX_SETTINGS};
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal, clip};
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{
    Config, ConfigCommand, ConfigSection, OPTIONS, OptionSpec, Publication, Query, Reading, Reply,
};
use cairn_types::{EntityName, Timestamp};
use std::collections::BTreeMap;

impl Service for Config {
    type Draft = Config;
    /// Changed settings. `None` removes a setting.
    type Change = BTreeMap<(ConfigSection, String), Option<String>>;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        Config::default()
    }

    fn draft(&self) -> Config {
        self.clone()
    }

    fn changes(&self, next: Config, _: Timestamp) -> Option<Self::Change> {
        Some(changes(&self.values, &next.values)).filter(|changes| !changes.is_empty())
    }

    fn apply(&mut self, change: &Self::Change) -> Result<(), ApplyError> {
        self.version += 1;
        set(&mut self.values, change);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        (query == Query::Config).then(|| Ok(Reading::Config(self.clone())))
    }

    fn publish(&self, who: &EntityName, wants: &mut MonSubscribe) -> Option<Publication> {
        let have = wants.config.as_mut().filter(|have| **have != self.version)?;
        *have = self.version;
        Some(Publication::Config { version: self.version, values: self.effective(who) })
    }
}

impl Command<Config> for ConfigCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, Config>) -> Result<Reply, Refusal> {
        let values = &mut draft.next.values;
        match self {
            ConfigCommand::Set { section, option, value } => {
                let Some(spec) = OptionSpec::find(option) else {
                    let known = OPTIONS.iter().map(|spec| spec.name).collect::<Vec<_>>().join(", ");
                    return Err(Refusal::NoOption { option: clip(option), known });
                };
                if value.len() > CONFIG_VALUE_LEN_MAX || spec.parse(value).is_none() {
                    let wanted = spec.expected();
                    return Err(Refusal::BadValue { option: spec.name, value: clip(value), wanted });
                }
                let key = (section.clone(), option.clone());
                if values.len() >= MAX_SETTINGS && !values.contains_key(&key) {
                    return Err(Refusal::TooMany { what: "settings", limit: MAX_SETTINGS });
                }
                values.insert(key, value.clone());
            }
            ConfigCommand::Remove { section, option } => {
                let removed = values.remove(&(section.clone(), option.clone()));
                removed.ok_or_else(|| Refusal::NotSet { option: clip(option), section: section.clone() })?;
            }
        }
        Ok(Reply::Done)
    }
}
