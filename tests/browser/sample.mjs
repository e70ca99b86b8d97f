/** @file The API's answers for a made-up cluster, which can have more VMs than a test machine could run. */
const [MIB, GIB, TIB] = [2 ** 20, 2 ** 30, 2 ** 40];
const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const ROLES = ['web', 'db', 'mail', 'build-runner', 'cache', 'customer-portal-staging'];
const CHECKS = {
  NODE_DOWN: {
    summary: 'n8 does not answer: 2 OSDs. Switch it on, or remove it with `cairn node rm n8`',
    detail: ['n8 does not answer: 2 OSDs'],
    next_step: 'switch it on, or look at its power, network and MTU; if it is gone for good, `cairn node rm NAME` gives its work to the others',
  },
  VM_DOWN: { severity: 'HEALTH_ERR', summary: 'VM build-runner-6 waits for a machine', detail: [], next_step: '`cairn vm why build-runner-6` shows what happened' },
  PG_DEGRADED: { summary: '700/9000 objects degraded', detail: ['pg 1.3 is degraded', 'and 37 more'], next_step: 'start the OSDs that are down, or replace their disks' },
};

/**
 * A list of some length.
 * @template T
 * @param {number} length
 * @param {(at: number) => T} make
 */
const many = (length, make) => Array.from({ length }, (_, at) => make(at));

/**
 * A number from 0 to 1 that looks random, and is the same in each run.
 * @param {number} seed
 */
const noise = (seed) => Math.abs(Math.sin(seed * 12.9898 + 1) * 43758.5) % 1;

/**
 * An hour of metrics.
 * @param {URLSearchParams} query
 * @param {string[]} parts
 */
function figures(query, parts) {
  const points = Number(query.get('points'));
  const levels = {
    read_bytes_per_s: 90 * MIB,
    write_bytes_per_s: 40 * MIB,
    ...(query.get('of') === 'cluster' ? { read_ops_per_s: 5200, write_ops_per_s: 2100, used_bytes: 8 * TIB, recovery_bytes_per_s: 0 }
      : { cpu_percent: 45, memory_used_bytes: 2.5 * GIB, net_in_bytes_per_s: 3 * MIB, net_out_bytes_per_s: 11 * MIB }),
  };
  const series = Object.entries(levels).map(([what, level], seed) => {
    const swing = what.endsWith('used_bytes') ? 0.02 : 1;
    const mean = many(points, (at) => level * (1 - swing * (0.3 + 0.2 * Math.sin((at * 9) / points + seed) + 0.15 * noise(at + seed))));
    return [what, { mean, max: mean.map((value) => value * (1 + swing / 10)) }];
  });
  return { parts, step_s: 3600 / points, end_ms: Date.now(), series: Object.fromEntries(series) };
}

/**
 * What the page of the first VM shows.
 * @param {Vm} vm
 * @param {string} note
 */
function details(vm, note) {
  const now = Date.now();
  const disk = { kind: 'disk', bus: 'virtio', iops: null, bandwidth: null, moves_to: null };
  /** @type {Hardware} */
  const current = {
    cpus: vm.cpus, cpu: 'x86-64-v3', memory: vm.memory, machine_type: 'pc-q35-7.2', os: 'linux', firmware: 'uefi', secure_boot: false,
    tpm: null, guest_agent: true, watchdog: true, hotplug: true, kernel: null, empty_drives: 0,
    disks: [
      { ...disk, id: 'disk0', image: 'vms/web-1', size: 32 * GIB },
      { ...disk, id: 'disk1', image: 'vms/web-1.disk1', size: 500 * GIB, iops: 2000 },
      { ...disk, id: 'disk2', image: 'vms/debian-13.iso', size: 754 * MIB, kind: 'cdrom', bus: 'sata' },
    ],
    nets: [{ id: 'net0', mac: '02:5e:91:0c:44:7a', model: 'virtio', bridge: 'br0', vlan: 20, mtu: null, forwards: [], allowed_ports: [], spec: 'bridge=br0,vlan=20' }],
    guest: { on_panic: 'restart', user: 'ann', has_password: true, has_user_data: true, ssh_keys: [`ssh-ed25519 AAAA ${note}`], ip: ['10.20.0.10/24'], gateway: ['10.20.0.1'], dns: ['10.20.0.1'] },
  };
  return {
    'vms/web-1': {
      ...vm, notes: '', priority: 0, max_restart: 1, max_relocate: 1, current, next: vm.has_pending ? { ...current, memory: 8 * GIB } : null,
      pending: vm.has_pending ? ['memory: 4 GiB to 8 GiB'] : [], pending_reason: null,
      timeline: ['n2 is silent', 'fenced', 'placed on n1', 'started'].map((what, at) => ({ what, at_ms: now - 5 * HOUR + at * 1600 })),
    },
    'vms/web-1/snapshots': many(4, (at) => ({
      name: at ? `auto-${at}` : 'before-upgrade', created_ms: now - (at + 0.3) * DAY, kind: at ? 'scheduled' : 'manual', note: at ? '' : note, frozen: true, complete: true,
      lost: [], detached: [],
    })),
    'vms/web-1/schedules': [null, 'nas'].map((backup) => ({ backup, to: null, every_ms: DAY, at: '02:00', keep: '7d,4w', newest_ms: now - 7 * HOUR, failure: null })),
  };
}

/**
 * Makes a cluster. A large one has lost a machine.
 * @param {number} size number of VMs
 * @param {string} [note] stands wherever users and guests choose the text
 * @returns {(url: URL) => unknown} the answer to a request
 */
export function sample(size, note = 'Debian 13') {
  const now = Date.now();
  const isLarge = size > 30;
  const nodes = many(isLarge ? 8 : 3, (at) => ({
    name: `n${at + 1}`, state: at === 7 ? 'down' : 'up', address: `10.10.0.${at + 1}`, cluster_address: `10.11.0.${at + 1}`, version: '0.1.0',
    mon: ['leader', 'in quorum', 'in quorum'][at] ?? null, mgr: at ? 'standby' : 'active', osds: [2 * at, 2 * at + 1], osds_up: at === 7 ? 0 : 2,
    uptime_s: 3_000_000, kernel: '6.1.0-28-amd64', processors: 32, load: 2 + 14 * noise(at), memory_bytes: 256 * GIB, memory_available_bytes: ((isLarge ? 20 : 120) + 100 * noise(at + 9)) * GIB,
  }));
  const off = { state: 'stopped', condition: 'off', node: null, up_since_ms: null };
  const unusual = [
    off, { ...off, template: true }, { condition: 'paused' }, { state: 'migrate', migration: { to: 'n1', percent: 62 } },
    { state: 'recovery', condition: 'machine-lost', node: 'n8' },
  ];
  /** @type {Vm[]} */
  const vms = many(size, (at) => ({
    name: `${ROLES[at % 6]}-${Math.floor(at / 6) + 1}`, state: 'started', condition: 'running', node: `n${(at % 7) + 1}`, since_ms: now - 5 * HOUR * (at + 1),
    up_since_ms: now - 5 * HOUR * (at + 1), reason: 'requested', error: null, network_fault: null, emulated: false, migration: null, restart: 'always', maintenance: 'migrate',
    memory: 4 * GIB * (1 + (at % 4)), cpus: 2 + 2 * (at % 4), template: false, container: false, has_pending: isLarge, hold: null,
    tags: at % 3 === 2 ? ['prod'] : [], start_order: null, start_delay_s: 0, ...unusual[((at % 96) - 9) / 6],
  }));
  const osds = nodes.flatMap(({ name, state, osds: ids }) => ids.map((id) => ({
    id, state, machine: name, device: `/dev/nvme${id % 2}n1`, total_bytes: 3.5 * TIB, used_bytes: (1.2 + noise(id) / 4) * TIB, pgs: 96, commit_latency_us: 400,
  })));
  const events = [
    { time_ms: now - 5 * HOUR + 4800, state: 'up', node: 'n1', reason: 'restarted after the loss of n2', duration_ms: null },
    { time_ms: now - 5 * HOUR, state: 'down', node: 'n2', reason: 'n2 was lost', duration_ms: 4800 },
    { time_ms: now - 9 * DAY, state: 'up', node: 'n2', reason: 'requested', duration_ms: 9 * DAY - 5 * HOUR },
  ].map((event) => ({ kind: 'vm', name: 'web-1', ...event }));
  const history = {
    events, availability: Object.entries({ day: 1, week: 7, month: 9, year: 9 }).map(([last, days]) => ({ last, percent: 100 - 480_000 / DAY / days, down_ms: 4800, outages: 1 })),
  };
  const targets = [{ name: 'nas', path: '/mnt/cairn/nas', free: 11 * TIB, problem: null }];
  const backups = vms.slice(0, -1).flatMap(({ name }, index) => many(index ? 1 : 4, (at) => ({
    vm: name, vm_now: name, uuid: String(index), id: `b${at}`, target: 'nas', created_ms: now - 7 * HOUR - at * DAY - index * MINUTE, size: 32 * GIB, stored: noise(at + index) * GIB,
    scheduled: true, note: at === 1 ? note : '', verified_ms: at ? now : null,
    problem: isLarge && index === 1 ? `/mnt/cairn/nas/${'0123456789abcdef'.repeat(8)}.diff is damaged` : null,
  })));
  const link = { state: 'up', mac: '3c:ec:ef:10:2a:01', mtu: 1500, speed_mbit: null, master: null, ports: [], addresses: [], gateways: [], managed: false };
  const heals = { heals: true, reason: 'the other OSDs have room' };
  const parts = ['/nodes', '/osds', '/pools', '/vms', '/tasks', '/users', '/settings'];
  /** @type {Record<string, unknown>} */
  const answers = {
    me: { name: 'anna', has_password: true, may_open_shells: true, sees: ['/', ...parts], changes: parts },
    status: {
      time: now,
      health: isLarge ? { status: 'HEALTH_WARN', checks: CHECKS } : { status: 'HEALTH_OK', checks: {} },
      usage: { total_bytes: osds.length * 3.5 * TIB, used_bytes: osds.length * 1.32 * TIB, avail_bytes: osds.length * 2.18 * TIB },
      mon: { total: 3, quorum: ['n1', 'n2', 'n3'] },
      osd: { total: osds.length, up: osds.filter(({ state }) => state === 'up').length },
      pg: { total: 256, states: { 'active+clean': 256 }, copies: 9000, degraded: isLarge ? 700 : 0, misplaced: 0 },
      io: { recovery_bytes_per_s: 840 * MIB },
      movement: isLarge ? { objects_total: 1100, objects_left: 700, seconds_left: 1500 } : null,
    },
    nodes,
    vms,
    guests: vms.map(({ name, memory }, at) => ({
      name, agent: true, os: note, addresses: [`10.20.${at >> 7}.${10 + (at % 128)}`], cpu_percent: 5 + 90 * noise(at) ** 3, memory_used_bytes: memory * 0.62,
    })),
    'safe-to-stop': nodes.map(({ name, state }) => {
      const safe = !isLarge || state === 'down';
      return { name, safe, down: state === 'down', reasons: safe ? [] : ['31 PGs would have too few replicas'] };
    }),
    df: { pools: [{ name: 'vms', writable_bytes: 3.9 * TIB, machine_loss: isLarge ? heals : { heals: false, reason: 'two machines are left for three replicas' }, disk_loss: heals }] },
    pools: [{ name: 'vms', size: 3, min_size: 2, pg_num: 256, application: 'rbd', stats: { objects: 690_211, stored_bytes: 2.64 * TIB, used_bytes: 7.92 * TIB } }],
    images: [
      ...['debian-13.iso', 'debian-13.qcow2', note].map((name) => ({ name, size: 754 * MIB, used_by: [] })),
      ...vms.map(({ name }) => ({ name, size: 32 * GIB, used_by: [`VM ${name}`] })),
    ].map((image) => ({ pool: 'vms', id: '1', snapshots: 1, parent: null, ...image })),
    'images/vms/web-1/snapshots': [{ snapshot: note, created_ms: now - DAY, size: 32 * GIB, clones: 0 }],
    'images/vms/web-1/limits': [{ name: 'iops_limit', value: 2000, source: 'pool' }],
    load: {
      images: vms.slice(0, 12).map(({ name, node }, at) => ({
        name: `vms/${name}`, clients: [`${node}@${note}`], read_ops_per_s: 2400 / (at + 1), write_ops_per_s: 900 / (at + 1), read_bytes_per_s: (40 * MIB) / (at + 1),
        write_bytes_per_s: (17 * MIB) / (at + 1), read_p99_us: 410, write_p99_us: 1250,
      })),
    },
    log: [['warning', 'osd', `osd.3 is down: ${note}`], ['info', 'osd', 'osd.3 is up after 41 s']]
      .map(([level, source, text], id) => ({ id, time_ms: now - 3 * HOUR + id * 41_000, level, source, text })),
    'slow-ops': {
      operations: [{ osd: 1, time_ms: now, pending: false, client: 'n1@n1', kind: 'write', bytes: 4096, target: `vms/${note}`, total_us: 81_000, cause: 'peer', peer: 3 }],
      warnings: [],
    },
    osds: { osds },
    disks: osds.map(({ id, machine, device }) => ({ node: machine, path: device, size_bytes: 3.5 * TIB, model: 'NVMe 3840', serial: `S64H${id}`, state: 'in use', content: `osd.${id}` })),
    balancer: { state: 'idle', reason: 'the OSDs are even' },
    interfaces: nodes.flatMap(({ name: node, address, cluster_address }) => [
      { ...link, node, name: 'br0', kind: 'bridge', ports: ['eno1'], addresses: [`${address}/24`], gateways: ['10.10.0.254'] },
      { ...link, node, name: 'eno1', kind: 'card', master: 'br0', speed_mbit: 10_000 },
      { ...link, node, name: 'ens1', kind: 'card', mac: '3c:ec:ef:10:2a:02', addresses: [`${cluster_address}/24`], speed_mbit: 25_000, mtu: 9000 },
    ]),
    rules: [
      { rule: 1, kind: 'nodes', vms: ['web-1'], nodes: { n1: 15, n2: 10, n3: 5 }, strict: false, failback: true },
      { rule: 2, kind: 'apart', vms: ['web-1', 'db-1'], nodes: null, strict: null, failback: null },
    ],
    tasks: [{ task: 1, node: 'n1', work: 'create bridge br0 on eno1', state: 'done', asked_ms: now - DAY, user: 'admin', asked_by: 'client.n1', command: 'cairn node bridge create n1 br0 --port eno1' }],
    activity: ['vm migrate db-1 --to n2', 'vm disk add web-1 --size 500GiB', `vm snap create web-1 before-upgrade --note '${note}'`]
      .map((command, id) => ({ id, at_ms: now - (3 - id) * 25 * MINUTE, who: 'anna', command: `cairn ${command}`, state: 'done', failure: null })),
    operations: [
      { command: 'cairn backup create db-1', state: 'running', ended_ms: null, percent: 62, detail: 'copying vms/db-1' },
      { command: 'cairn node interface set n2 br0 --gateway 10.10.0.99', state: 'failed', detail: 'the change was rolled back: gateway 10.10.0.99 does not answer' },
      { command: 'cairn vm snap create web-1 before-upgrade', state: 'done', output: note },
    ].map((it, at) => ({
      key: `${at}`, user: 'anna', began_ms: now - (at + 1) * MINUTE, ended_ms: now - at * MINUTE, percent: null, detail: '', output: '', tasks: [], ...it,
    })),
    'nodes/n1/log': { source: 'node', sources: ['kernel', 'node', 'osd.0'], lines: many(80, (at) => `INFO task ${at} is done: ${note}`) },
    'vm-schedules': [{ vm: 'web-1', job: false, backup: 'nas', every_ms: DAY, keep: '7d,4w', newest_ms: now - 7 * HOUR, failure: null }],
    users: [{ name: 'anna', roles: [{ path: '/', role: 'admin' }], groups: [], created_ms: now - 9 * DAY }],
    groups: [],
    tokens: [],
    iscsi: {
      gateways: ['n1', 'n2'].map((machine, at) => ({ machine, state: 'listening', portals: [`10.0.5.${at + 1}:3260`], refused: null })),
      targets: [{
        name: 'vmware', iqn: 'iqn.2027-01.internal.cairn:3f2a9c1e:vmware', owner: 'n1', state: 'serving',
        luns: [{ number: 0, image: 'vms/datastore1', identifier: 'naa.602ca1f3b07d44e19a5c28d6e0b7139f', fault: null }],
        initiators: [{ name: 'iqn.1998-01.com.vmware:esx1', sessions: 2 }],
      }],
    },
    clients: [{ name: 'client.cinder', kind: 'hypervisor', state: 'allowed', pools: { images: 'read', vms: 'write' } }],
    history: events,
    'nodes/n1/history': history,
    'vms/web-1/history': history,
    backups: { targets, backups },
    'backup-jobs': [{
      id: 1, target: targets[0].name, tag: 'prod', every_ms: 86_400_000, at: '02:00', keep: '24h,7d,4w,6mo', vms: 2, newest_ms: now - 7 * HOUR, failures: {},
    }],
    'vms/web-1/backups': { targets, backups: backups.filter(({ vm }) => vm === 'web-1') },
    ...details(vms[0], note),
  };
  const measured = ['cluster', ...nodes.map(({ name }) => name), ...osds.map(({ id }) => `osd.${id}`), 'pool vms'];
  return ({ pathname, searchParams }) => (pathname.endsWith('/figures') ? figures(searchParams, measured) : answers[pathname.replace('/api/v1/', '')]);
}
