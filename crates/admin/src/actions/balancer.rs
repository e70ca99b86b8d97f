//! The switch of the balancer.

use super::prelude::*;
use crate::document::balancer::OPTION;
use cairn_mon_api::{ConfigCommand, ConfigSection};

outputs! {
    /// Whether the balancer is on.
    BalancerSwitch { enabled: bool }
}

async fn switch(admin: &Admin, enabled: bool, text: &str) -> anyhow::Result<Done<BalancerSwitch>> {
    let (option, value) = (OPTION.to_owned(), u8::from(enabled).to_string());
    admin
        .change(Request::Config(ConfigCommand::Set { section: ConfigSection::Global, option, value }))
        .await?;
    done(text, BalancerSwitch { enabled })
}

/// Enable the balancer
#[derive(clap::Args)]
pub struct On {}

impl Action for On {
    const COMMAND: &str = "balancer on";
    const RIGHT: &str = OSDS;
    type Output = BalancerSwitch;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        switch(admin, true, "The balancer is on. `cairn balancer status` shows what it does.").await
    }
}

/// Disable the balancer; moves in progress are finished
#[derive(clap::Args)]
pub struct Off {}

impl Action for Off {
    const COMMAND: &str = "balancer off";
    const RIGHT: &str = OSDS;
    type Output = BalancerSwitch;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        switch(admin, false, "The balancer is off. Moves that have begun are finished.").await
    }
}
