// The API's answers, as far as the page uses them. Only `tsc` reads this file; /api/openapi.json explains the fields.

type View = import('./draw.js').View;
type Field = import('./dialog.js').Field;
type Values = import('./dialog.js').Values;
/** Anything that `h` takes as a child. */
type Content = View | string | number | null | undefined | false | Content[];

/** What every screen gets. */
interface Cluster { me: Me; vms: Vm[]; nodes: Machine[]; status: { time: number } }
interface Me { name: string; sees: string[]; changes: string[]; may_open_shells: boolean }

interface Machine {
  name: string; state: string | null; local: boolean; address: string | null; cluster_address: string | null; version: string | null;
  room: string | null; witness: boolean;
  mon: string | null; mgr: string | null; osds: number[]; osds_up: number;
  uptime_s?: number | null; kernel?: string; processors?: number; load?: number; memory_bytes?: number; memory_available_bytes?: number;
}
interface Interface {
  node: string; name: string; kind: string; state: string; mac: string | null; mtu: number; speed_mbit: number | null;
  master: string | null; ports: string[]; addresses: string[]; gateways: string[]; managed: boolean;
}
interface StoredImage { pool: string; name: string; id?: string; size: number; used_by: string[]; parent?: object | null; failure?: string }

interface Vm {
  name: string; state: string; condition: string; node: string | null; since_ms: number; reason: string;
  error: string | null; network_fault: string | null; emulated: boolean; migration: { to: string; percent: number } | null;
  restart: string; maintenance: string; memory: number; cpus: number; template: boolean; container: boolean; has_pending: boolean;
  hold: string | null; tags: string[]; start_order: number | null; start_delay_s: number; up_since_ms: number | null;
}
interface VmDetail extends Vm {
  priority: number; max_restart: number; max_relocate: number; timeline: { at_ms: number; what: string }[];
  notes: string; pending: string[]; pending_reason: string | null; current: Hardware; next: Hardware | null;
  firewall: { source_filter: boolean; allowed_sources: string[]; rules: FirewallRule[] };
}
interface FirewallRule {
  tag: string | null; position: number; action: string; direction: string; protocol: string | null; ports: string[]; network: string | null;
  comment: string;
}
interface Hardware {
  cpus: number; cpu: string; memory: number; machine_type: string; os: string; firmware: string; secure_boot: boolean;
  tpm: string | null; guest_agent: boolean; watchdog: boolean; hotplug: boolean; kernel: string | null; empty_drives: number;
  disks: Disk[]; nets: Card[];
  guest: { on_panic: string; ssh_keys: string[]; ip: string[]; gateway: string[]; dns: string[]; user: string | null; has_password: boolean; has_user_data: boolean };
}
interface Disk {
  id: string; image: string; kind: string; bus: string; size: number | null; iops: number | null; bandwidth: number | null;
  moves_to: string | null;
}
interface Card { id: string; mac: string; model: string; bridge: string | null; vlan: number | null; mtu: number | null; forwards: string[]; allowed_ports: string[]; spec: string }
interface Guest { name: string; agent: boolean; os: string | null; addresses: string[]; cpu_percent: number; memory_used_bytes: number }
interface Rule { rule: number; kind: string; vms: string[]; nodes: Record<string, number> | null; strict: boolean | null; failback: boolean | null }

interface Snapshot { name: string; created_ms: number; kind: string; note: string | null; frozen: boolean; complete: boolean; lost: string[]; detached: string[] }
interface Schedule {
  vm: string; job: boolean; job_id: number | null;
  backup: string | null; to: string | null; every_ms: number; at: string | null; keep: string; newest_ms: number | null; failure: string | null;
}
interface BackupJob {
  id: number | null; target: string; tag: string | null; images: string | null; every_ms: number; at: string; keep: string;
  vms: number; newest_ms: number | null; failures: Record<string, string>;
}
interface Target { name: string; path: string; nfs: string | null; free: number | null; problem: string | null }
interface Backup {
  vm: string; vm_now: string | null; uuid: string; id: string; target: string; created_ms: number; size: number; stored: number; scheduled: boolean;
  job_id: number | null; note: string | null; verified_ms: number | null; problem: string | null;
}
interface Backups { targets: Target[]; backups: Backup[] }

interface StateChange { kind: string; name: string; time_ms: number; state: string; node: string | null; reason: string; duration_ms: number | null }
interface Availability { availability: { last: string; percent: number | null; down_ms: number; outages: number }[]; events: StateChange[] }
interface AuditEntry { id: number; at_ms: number; who: string; command: string; state: string; failure: string | null }
interface LogEntry { id: number; time_ms: number; level: string; source: string; text: string }
interface Limit { name: string; value: number; source: string }
interface Consumer {
  name: string; clients: string[]; read_ops_per_s: number; write_ops_per_s: number; read_bytes_per_s: number; write_bytes_per_s: number;
  read_p99_us: number; write_p99_us: number;
}
interface SlowOperation {
  osd: number; time_ms: number; pending: boolean; client: string; kind: string; bytes: number; target: string; total_us: number; cause: string;
  peer: number | null;
}
interface Operation {
  key: string; user: string; command: string; state: string; began_ms: number; ended_ms: number | null; percent: number | null;
  detail: string; output: string; run: string | null; tasks: { task: number; node: string; work: string; state: string }[];
}
interface HealthCheck { severity: string; summary: string; detail: string[]; next_step: string }
interface Metrics { step_s: number; end_ms: number; series: Record<string, { mean: (number | null)[]; max: (number | null)[] }> }
