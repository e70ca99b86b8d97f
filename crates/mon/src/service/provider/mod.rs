//! The service for the provider of identities.

use super::services::{Command, Service, ServiceDraft};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::provider::{Provider, ProviderCommand, ProviderMap, TEXT_LEN_MAX};
use cairn_mon_api::{Query, Reading, Reply};
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;

impl Service for ProviderMap {
    type Draft = ProviderMap;
    type Change = ProviderMap;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        ProviderMap::default()
    }

    fn absent() -> Option<Self> {
        Some(ProviderMap::default())
    }

    fn draft(&self) -> ProviderMap {
        self.clone()
    }

    fn changes(&self, next: ProviderMap, _: Timestamp) -> Option<ProviderMap> {
        (self.version != next.version).then_some(next)
    }

    fn apply(&mut self, change: &ProviderMap) -> Result<(), ApplyError> {
        *self = change.clone();
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        match query {
            Query::Provider => Some(Ok(Reading::Provider(self.hidden()))),
            Query::ProviderToAsk => Some(Ok(Reading::Provider(self.clone()))),
            _ => None,
        }
    }
}

impl Command<ProviderMap> for ProviderCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, ProviderMap>) -> Result<Reply, Refusal> {
        let refused = |code, why: &str| Refusal::OfService { code, why: why.to_owned() };
        let map = &mut *draft.next;
        map.provider = match self {
            ProviderCommand::Set(provider) => {
                check(provider).map_err(|why| refused(ErrorCode::INVAL, why))?;
                Some(provider.clone())
            }
            ProviderCommand::Remove if map.provider.is_none() => {
                return Err(refused(ErrorCode::NOENT, "no identity provider is configured"));
            }
            ProviderCommand::Remove => None,
        };
        map.version += 1;
        Ok(Reply::Done)
    }
}

fn check(provider: &Provider) -> Result<(), &'static str> {
    let Provider { issuer, client_id, client_secret, groups_claim, scopes, .. } = provider;
    let secret = client_secret.as_ref().map(|secret| &secret.0);
    // A secret must not be readable on its way. A provider on this machine is one of a test.
    let is_safe = issuer.starts_with("https://") || issuer.starts_with("http://127.0.0.1:");
    if !is_safe || issuer.contains(|c: char| c.is_control() || c.is_whitespace()) {
        return Err("invalid provider: must be a URL such as https://id.example.org");
    }
    if [issuer, client_id, groups_claim, scopes]
        .into_iter()
        .chain(secret)
        .any(|text| text.len() > TEXT_LEN_MAX)
    {
        return Err("a text of the provider is too long: at most 1024 bytes");
    }
    if client_id.is_empty() { Err("the identity provider needs a client id") } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::{decode_state, encode_state};
    use crate::service::{ClusterState, Draft};
    use cairn_mon_api::Request;
    use cairn_mon_api::notices::Secret;
    use cairn_types::Fsid;

    #[test]
    fn the_secret_is_read_only_by_those_who_ask_the_provider() {
        let (fsid, now, mons) = (Fsid([3; 16]), Timestamp(0), Default::default());
        let mut state = ClusterState::new(Genesis { fsid, now, mons, auth: Default::default() });
        let mut run = |command| {
            let mut draft = Draft::new(&state, now);
            let reply = draft.run(&Request::Provider(command)).map_err(|refusal| refusal.to_string());
            if let Some(transaction) = draft.finish() {
                state.apply(&transaction).unwrap();
            }
            reply.map(|_| state.clone())
        };
        let provider = Provider {
            issuer: "https://id.example.org".to_owned(),
            client_id: "cairn".to_owned(),
            client_secret: Some(Secret("hunter2".to_owned())),
            groups_claim: "groups".to_owned(),
            trusts_email: false,
            scopes: String::new(),
        };
        for issuer in ["http://id.example.org", "id.example.org", "https://a b", ""] {
            let wrong = Provider { issuer: issuer.to_owned(), ..provider.clone() };
            let why = run(ProviderCommand::Set(wrong)).unwrap_err();
            assert!(why.starts_with("invalid provider: must be a URL"), "{issuer}: {why}");
        }
        let long = Provider { client_id: "a".repeat(TEXT_LEN_MAX + 1), ..provider.clone() };
        assert!(run(ProviderCommand::Set(long)).unwrap_err().contains("too long"));
        let after = run(ProviderCommand::Set(provider.clone())).unwrap();
        assert_eq!(decode_state(&encode_state(&after)).unwrap(), after);
        let map = &after.services.provider;
        let secret = |query| match map.read(query).unwrap().unwrap() {
            Reading::Provider(map) => map.provider.unwrap().client_secret.unwrap().0,
            other => panic!("{other:?}"),
        };
        assert_eq!((&secret(Query::Provider)[..], &secret(Query::ProviderToAsk)[..]), ("", "hunter2"));
        assert_eq!(run(ProviderCommand::Remove).unwrap().services.provider.provider, None);
        assert!(run(ProviderCommand::Remove).unwrap_err().starts_with("no identity provider"));
    }
}
