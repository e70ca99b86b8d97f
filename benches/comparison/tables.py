"""Prints the results as Markdown. `results[load, system]` has the figures of each round, by its number."""

from statistics import median

from options import CLONES, FLOODS, LOADS, RECOVERIES, SIX_LOADS, SYSTEMS

# The least ratios of rates that are wanted. Those to Ceph are what Vitastor reaches.
RATIOS = {
    ("vhost", "library"): dict.fromkeys(SIX_LOADS, 0.9),
    ("nbd", "library"): {},
    ("library", "ceph"): {"write1": 4.5, "write32": 8.5},
    ("vhost", "ceph"): {"read1": 2.9, "read32": 5.3, "write1": 4.5, "write32": 8.5, **dict.fromkeys(CLONES, 2.0)},
    ("library", "vitastor"): dict(zip(SIX_LOADS, (1.5, 1.6, 2.0, 1.8, 2.0, 2.0)), sustained=1.6)
    | dict.fromkeys(("write8k", "write32k", "write64k"), 1.3)
    | dict.fromkeys(FLOODS, 5.0),
    ("vhost", "vitastor"): dict.fromkeys([*CLONES, "thin"], 1.0) | {"mix": 1.6},
    ("library", "other"): {},
    ("library", "plain"): {},
}
CODING_RATIOS = {
    ("coded", "library"): {"write1": 0.95, "write32": 0.95, "sustained": 0.7},
    ("coded", "ceph"): {"write1": 5, "write32": 5, "sustained": 5, "read1": 3, "read32": 3},
    ("library", "other"): {},
}
RECOVERY_COLUMNS = {
    "seconds": "seconds",
    "mib_per_s": "MiB/s",
    "moved_mib": "MiB moved (goal: at most 64)",
    "rate": "writes/s meanwhile",
    "kept": "share of the usual rate (goal: 0.5)",
    "slowest_ms": "slowest write, ms",
}


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def middle(values):
    return number(median(values)) if values else ""


def spread(values):
    return middle(values) + (f" ({number(min(values))}–{number(max(values))})" if len(values) > 1 else "")


def table(title, head, rows):
    """Leaves out empty rows and columns."""
    rows = [row for row in rows if any(row[1:])]
    used = [at for at in range(len(head)) if any(row[at] for row in rows)]
    if rows:
        lines = [f"| {' | '.join(row[at] for at in used)} |" for row in [head, *rows]]
        print(f"\n{title}:\n", lines[0], "|---" * len(used) + "|", *lines[1:], sep="\n")


def show(results, on_hosts, has_coding):
    goals = CODING_RATIOS if has_coding else RATIOS

    def values(load, system, key):
        return [figures[key] for figures in results[load, system].values() if key in figures]

    def by_system(title, key, cell, loads=LOADS, systems=SYSTEMS):
        rows = [[LOADS[load].title, *(cell(values(load, system, key)) for system in systems)] for load in loads]
        table(title, ["load", *map(SYSTEMS.get, systems)], rows)

    def ratio(load, pair):
        ours, theirs = (results[load, system] for system in pair)
        ratios = [ours[turn]["rate"] / theirs[turn]["rate"] for turn in ours if turn in theirs]
        if ratios and (goal := goals[pair].get(load)):
            return f"{spread(ratios)}; {'meets' if median(ratios) >= goal else '**misses**'} {goal}"
        return spread(ratios)

    by_system("Operations a second: the median, and the lowest and highest round", "rate", spread)
    rows = [[LOADS[load].title, *(ratio(load, pair) for pair in goals)] for load in LOADS]
    table("Ratios within each round, and their goals", ["load", *map(" ÷ ".join, goals)], rows)
    by_system("CPU time of the whole machine for one operation, µs", "cpu_us", middle)
    by_system("99th percentile of the latency, µs", "p99_us", middle)
    by_system("99.9th percentile of the latency, µs", "p999_us", middle)
    by_system("Operations a second of the flood", "flood_rate", spread, FLOODS)
    if on_hosts:
        title = "Bytes on the links between hosts, in % of the bytes read (goal: at most 5)"
        reads = [load for load in LOADS if load.startswith("read")]
        by_system(title, "network_percent", spread, reads, [system for system in SYSTEMS if system != "raw"])
    rows = [
        [f"{title}, {SYSTEMS.get(cluster, cluster)}", *(spread(values(load, cluster, key)) for key in RECOVERY_COLUMNS)]
        for load, title in RECOVERIES.items()
        for cluster in ("cairn", "other", "plain", "coded", "ceph", "vitastor")
    ]
    table("Recovery", ["case", *RECOVERY_COLUMNS.values()], rows)
