//! Who may use the cluster, and what they have changed.

use crate::document::activity::{self, Change};
use crate::document::clients::KeyOwner;
use crate::document::users::{self, Group, Token, User};
use crate::query::{Query, Reader};
use serde::Deserialize;
use utoipa::IntoParams;

/// Changes of users, groups, tokens and keys are only for those who may see these.
pub fn sees_command(reader: &Reader, command: &str) -> bool {
    !matches!(command.split(' ').nth(1), Some("user" | "group" | "token" | "auth")) || reader.sees("/users")
}

#[derive(Deserialize, IntoParams)]
pub struct ListUsers {}

impl Query for ListUsers {
    const ROUTE: &str = "/users";
    const SUMMARY: &str = "List the users";
    const RIGHT: &str = "/users";
    type Output = Vec<User>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(users::users(&reader.mon.users().await?))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListGroups {}

impl Query for ListGroups {
    const ROUTE: &str = "/groups";
    const SUMMARY: &str = "List the groups";
    const RIGHT: &str = "/users";
    type Output = Vec<Group>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(users::groups(&reader.mon.users().await?))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListTokens {}

impl Query for ListTokens {
    const ROUTE: &str = "/tokens";
    const SUMMARY: &str = "List the tokens, without their secrets";
    const RIGHT: &str = "/users";
    type Output = Vec<Token>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(users::tokens(&reader.mon.users().await?))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListClients {}

impl Query for ListClients {
    const ROUTE: &str = "/clients";
    const SUMMARY: &str = "List clients and daemons with their permissions";
    const RIGHT: &str = "/users";
    type Output = Vec<KeyOwner>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(KeyOwner::all(&reader.mon).await?)
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListChanges {
    /// Only so many of the newest.
    pub last: Option<usize>,
}

impl Query for ListChanges {
    const ROUTE: &str = "/activity";
    const SUMMARY: &str = "List the newest entries of the audit log that you may see";
    const RIGHT: &str = "/tasks";
    type Output = Vec<Change>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let mut changes = activity::read(&reader.mon).await?;
        changes.retain(|change| sees_command(reader, &change.command));
        changes.drain(..self.last.map_or(0, |last| changes.len().saturating_sub(last)));
        Ok(changes)
    }
}
