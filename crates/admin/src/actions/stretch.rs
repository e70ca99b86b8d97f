//! Stretches the cluster over two rooms.

use super::crush::{ATTEMPTS_MAX, EditOptions, Edited, edit, keeps_changing};
use super::prelude::*;
use cairn_mon_api::keys::Protection;
use cairn_mon_api::{CrushChange, CrushEdit, NodeCommand, NodeInfo, NodeMap, OsdCommand, StretchSpec};
use cairn_mon_client::MonClient;
use cairn_types::{HostName, OsdMap};

const STATISTICS_WAIT: Duration = Duration::from_secs(10);

/// Stretch the cluster over two rooms, so that it survives the loss of either
///
/// Every pool gets two replicas in each room, and the monitors move so that the witness decides between them. Data and VMs
/// stay in service meanwhile. Repeat the command to change the preferred room or the witness.
///
/// Example: `cairn cluster stretch --room a=n1,n2 --room b=n3,n4 --witness n5`
#[derive(clap::Args)]
pub struct Stretch {
    /// A room and its machines, such as a=n1,n2; give it twice
    #[arg(long, value_name = "NAME=MACHINES", value_parser = parse_room, required_unless_present = "undo")]
    room: Vec<(String, Vec<String>)>,
    /// Machine outside both rooms, without OSDs; it gets a monitor, and runs no VMs
    #[arg(long, value_name = "MACHINE", required_unless_present = "undo")]
    witness: Option<HostName>,
    /// Room that goes on if the two lose each other [default: the first one]
    #[arg(long, value_name = "ROOM")]
    prefer: Option<String>,
    /// Remove the rooms, and give their pools three replicas on any machines
    #[arg(long, conflicts_with_all = ["room", "witness", "prefer"])]
    undo: bool,
    /// Only show how much data would move, and what it costs
    #[arg(long)]
    dry_run: bool,
}

fn parse_room(text: &str) -> Result<(String, Vec<String>), String> {
    let (room, machines) = text.split_once('=').ok_or("must be a name and machines, such as a=n1,n2")?;
    let name = |text: &str| match text.trim().parse::<HostName>() {
        Ok(name) => Ok(name.to_string()),
        Err(error) => Err(format!("'{text}' is no name: {error}")),
    };
    Ok((name(room)?, machines.split(',').map(name).collect::<Result<_, _>>()?))
}

impl Stretch {
    fn spec(&self) -> anyhow::Result<Option<StretchSpec>> {
        let Some(witness) = &self.witness else { return Ok(None) };
        let mut rooms = <[_; 2]>::try_from(self.room.clone())
            .map_err(|_| invalid("give --room twice, such as `--room a=n1,n2 --room b=n3,n4`"))?;
        if let Some(name) = &self.prefer {
            let preferred = rooms.iter().position(|(room, _)| room == name);
            rooms
                .swap(0, preferred.ok_or_else(|| invalid(format!("--prefer: there is no --room '{name}'")))?);
        }
        Ok(Some(StretchSpec { rooms, witness: witness.to_string() }))
    }
}

/// Refuses names that no machine has, and machines without a place.
fn check_machines(StretchSpec { rooms, witness }: &StretchSpec, nodes: &NodeMap) -> anyhow::Result<()> {
    let named: Vec<&String> = rooms.iter().flat_map(|(_, machines)| machines).chain([witness]).collect();
    let known: Vec<String> = nodes.nodes.keys().map(ToString::to_string).collect();
    if let Some(name) = named.iter().find(|name| !known.contains(name)) {
        return Err(missing(format!("there is no machine '{name}': `cairn node ls` lists them")));
    }
    let is_witness = |node: &NodeInfo| node.labels.contains_key(NodeInfo::WITNESS_LABEL);
    for (name, node) in &nodes.nodes {
        let has_place = named.contains(&&name.to_string());
        if is_witness(node) && has_place && name.as_str() != witness {
            return Err(invalid(format!("{name} is a witness, and cannot be in a room")));
        }
        if !is_witness(node) && !has_place {
            return Err(invalid(format!("{name} is in no room: add it to a --room")));
        }
    }
    Ok(())
}

/// What the rooms cost beyond the data that moves.
fn costs(map: &OsdMap, nodes: &NodeMap) -> Vec<String> {
    let size = cairn_types::Stretch::SIZE;
    let resized = map.pools.values().filter(|pool| pool.size != size).map(|pool| {
        let change = format!("Pool '{}' gets {size} replicas instead of {}", pool.name, pool.size);
        match size.checked_sub(pool.size) {
            Some(more) => {
                format!("{change}, which take {} % more space.", 100 * u32::from(more) / u32::from(pool.size))
            }
            None => change + ".",
        }
    });
    let keys = match nodes.keys.policy.protection {
        Protection::Machines(_) => {
            "OSDs then need the key holders of two places to start, so one stolen room opens nothing."
        }
        Protection::Manual(_) => "OSDs still need the recovery key to start.",
        Protection::Off | Protection::Unset => {
            "A stolen room can be read: `cairn encryption protect` prevents that."
        }
    };
    resized.chain(["Each write waits for the other room.", keys].map(str::to_owned)).collect()
}

/// The machine gets a monitor, and no VMs.
async fn make_witness(admin: &Admin, name: &HostName, node: NodeInfo) -> anyhow::Result<()> {
    let NodeInfo { public, cluster, authority, version, mut labels, .. } = node;
    if labels.insert(NodeInfo::WITNESS_LABEL.to_owned(), String::new()).is_none() {
        let put = NodeCommand::Put {
            name: name.clone(),
            public,
            cluster,
            authority,
            version,
            labels: Some(labels),
        };
        admin.change(Request::Node(put)).await?;
    }
    Ok(())
}

/// Until the statistics are of the new map, health would still find all replicas complete.
async fn await_statistics(admin: &Admin) -> anyhow::Result<()> {
    let (epoch, begun) = (admin.mon().osd_map().await?.epoch, Instant::now());
    while begun.elapsed() < STATISTICS_WAIT
        && admin.mon().digest().await?.is_some_and(|digest| digest.osdmap_epoch < epoch)
    {
        sleep(STATISTICS_WAIT / 50).await;
    }
    Ok(())
}

impl Action for Stretch {
    const COMMAND: &str = "cluster stretch";
    const RIGHT: &str = NODES;
    type Output = Edited;

    fn check(&self) -> anyhow::Result<()> {
        self.spec().map(drop)
    }

    fn only_shows(&self) -> bool {
        self.dry_run
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.require(OSDS, None)?;
        admin.require(POOLS, None)?;
        let (spec, map, nodes) = (self.spec()?, admin.mon().osd_map().await?, admin.mon().nodes().await?);
        match &spec {
            Some(spec) => check_machines(spec, &nodes)?,
            None if map.stretch.is_none() => return Err(invalid("the cluster is not stretched")),
            None => {}
        }
        let options = EditOptions { dry_run: self.dry_run, no_pin: false };
        let mut edited = edit(admin, options, |_| Ok(vec![CrushChange::Stretch(spec.clone())])).await?;
        let Some((StretchSpec { rooms: [(first, _), (second, _)], .. }, witness)) =
            spec.zip(self.witness.as_ref())
        else {
            let outcome =
                "The cluster has no rooms, and their pools get 3 replicas. Its witness keeps its monitor.";
            return done(edited.text(outcome), edited);
        };
        if edited.applied {
            make_witness(admin, witness, nodes.nodes[witness].clone()).await?;
            await_statistics(admin).await?;
        }
        edited.forecast.notes = costs(&map, &nodes);
        let outcome = edited.text(&format!(
            "The cluster is stretched over the rooms {first} (preferred) and {second}, with the witness {witness}. It \
             survives the loss of a room once `cairn health` says HEALTH_OK."
        ));
        done(format!("{}\n{outcome}", edited.forecast.notes.join("\n")), edited)
    }
}

/// The changes that put machines into a room. They need no OSD.
pub(super) fn moves_to(
    map: &OsdMap,
    nodes: &NodeMap,
    room: &str,
    machines: &[String],
) -> anyhow::Result<Vec<CrushChange>> {
    let Some(stretch) = &map.stretch else {
        return Err(invalid("the cluster has no rooms: see `cairn cluster stretch --help`"));
    };
    if stretch.room_named(room).is_none() {
        let [first, second] = stretch.rooms.each_ref().map(|room| &room.name);
        return Err(missing(format!("there is no room '{room}': the cluster has {first} and {second}")));
    }
    let known = machines.iter().filter(|name| nodes.nodes.keys().any(|node| node.as_str() == *name));
    let moves =
        machines.iter().map(|host| CrushChange::Rack { host: host.clone(), rack: Some(room.to_owned()) });
    Ok(known.cloned().map(CrushChange::Host).chain(moves).collect())
}

/// Puts a machine that has just joined into its room. Its agent has not listed it yet.
pub async fn join_room(mon: &MonClient, machine: &str, room: &str) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let map = mon.osd_map().await?;
        let mut changes = vec![CrushChange::Host(machine.to_owned())];
        changes.extend(moves_to(&map, &NodeMap::default(), room, &[machine.to_owned()])?);
        let edit = CrushEdit { version: map.crush.version, changes, pin: true };
        match mon.change(Request::Osd(OsdCommand::CrushEdit(edit))).await {
            Err(error) if error.code() == cairn_wire::ErrorCode::STALE => {}
            outcome => return Ok(outcome.map(drop)?),
        }
    }
    Err(keeps_changing())
}
