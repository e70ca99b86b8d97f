//! Gives running guests the firewall that the monitors have for them.

use crate::actions::prelude::*;
use crate::{sentence, task};
use cairn_ha::{Phase, VmName};
use cairn_mon_api::{Hardware, VmAction, WholeVm, Work};

/// Longest wait for a VM to get its rules.
const ENFORCE_TIMEOUT: Duration = Duration::from_secs(30);
/// A VM that starts or migrates just now is told again, so often and after this pause.
const RETRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns when a VM has the firewall that the monitors have for it, or says why it has not.
pub(crate) async fn enforce(admin: &Admin, name: &VmName) -> Result<(), String> {
    let attempts = async {
        for _ in 0..RETRIES {
            if tell(admin, name).await.is_ok() {
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
        tell(admin, name).await.map_err(|error| sentence(&error))
    };
    let told = tokio::time::timeout(ENFORCE_TIMEOUT, attempts).await;
    told.unwrap_or_else(|_| Err("its machine does not answer".to_owned()))
        .map_err(|why| format!("VM {name} still has its former firewall: {why}"))
}

async fn tell(admin: &Admin, name: &VmName) -> anyhow::Result<()> {
    let Some(whole) = crate::vm::vm_named(admin, name).await? else { return Ok(()) };
    let placement = &whole.vm.placement;
    // Any other process reads the rules before its guest runs, or is about to end.
    if let (Phase::Started | Phase::Migrate, Some(node)) = (placement.phase, placement.occupies())
        && !whole.current().bridges().is_empty()
    {
        let work = Work::ActOnVm { vm: name.clone(), action: VmAction::UpdateFirewall };
        task::outcome(&admin.session, crate::actions::node::begin(admin, node, work).await?).await?;
    }
    Ok(())
}

/// Gives a running guest the firewall that follows from a change of its tags or addresses.
pub(super) async fn follow_edit(admin: &Admin, name: &VmName, before: &WholeVm, after: &Hardware) {
    let filter = |it: &Hardware| {
        let addresses = it.guest.init.as_ref().map(|init| init.addresses.clone());
        it.firewall.filters_sources().then(|| (it.firewall.sources.clone(), addresses.unwrap_or_default()))
    };
    let has_other_rules = before.hardware.tags != after.tags
        && admin.mon().vm(name).await.is_ok_and(|now| now.tag_rules != before.tag_rules);
    if (has_other_rules || filter(&before.hardware) != filter(after))
        && let Err(why) = enforce(admin, name).await
    {
        progress::note(&why);
    }
}
