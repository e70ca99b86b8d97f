//! One or two runs as a self-contained page without scripts. The second run is drawn dashed.

mod chart;

use super::report::{Phase, Point, Report, Row, Timeline, mb, number};
use super::svg::{escaped, grouped, rate, time, what};
use anyhow::Context as _;
use cairn_command::text;
use cairn_types::RecoveryPriority;
use chart::{Chart, Series, range};
use std::path::Path;

/// What comes before and after the first run's JSON in a page.
const DATA: (&str, &str) = (r#"<script type="application/json" id="data">"#, "</script>");

/// Reads a run from its JSON or from its page.
pub fn read(path: &Path) -> anyhow::Result<Report> {
    let text = cairn_files::text::read(path)?;
    let json = text
        .split_once(DATA.0)
        .and_then(|(_, rest)| rest.split_once(DATA.1))
        .map_or(&*text, |(json, _)| json);
    serde_json::from_str(json)
        .with_context(|| format!("{} is not a result of `cairn bench cluster`", path.display()))
}

pub fn draw(runs: &[&Report]) -> anyhow::Result<String> {
    let first = runs.first().context("there is no run")?;
    let page = Page { runs };
    let sections = [
        page.head(),
        page.loads(),
        page.depths(),
        page.redundancy(),
        page.together(),
        page.recovery(),
        page.hardware(),
    ];
    let (title, style) = (escaped(&first.title()), include_str!("page.css"));
    let data = serde_json::to_string(first)?.replace('<', "\\u003c");
    Ok(format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title>\n<style>\n{style}</style>\n{}\n{}{data}{}\n</html>\n",
        sections.join("\n"),
        DATA.0,
        DATA.1
    ))
}

struct Page<'a> {
    runs: &'a [&'a Report],
}

fn section(title: &str, about: &str, content: &str) -> String {
    if content.is_empty() { String::new() } else { format!("<h2>{title}</h2>\n<p>{about}</p>\n{content}") }
}

fn load_name(work: &str, block_len: u64, depth: u16) -> String {
    format!("{} {}, depth {depth}", text::size(block_len), what(work))
}

fn percent(share: f64) -> String {
    format!("{:.0} %", 100.0 * share)
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

impl Page<'_> {
    /// A table with the rows of all runs. A `>` before a name aligns its column to the right.
    fn table(&self, names: &[&str], rows: impl Fn(&Report) -> Vec<Vec<String>>) -> String {
        let mut all = Vec::new();
        for (run, letter) in self.runs.iter().zip(["A", "B"]) {
            all.extend(rows(run).into_iter().enumerate().map(|(at, row)| (at, letter, row)));
        }
        // What is compared stands together.
        all.sort_by_key(|(at, ..)| *at);
        let line = |tag: &str, letter: &str, cells: Vec<&str>| {
            let run = if self.runs.len() > 1 { format!("<{tag}>{letter}</{tag}>") } else { String::new() };
            let each = cells.into_iter().zip(names).map(|(cell, name)| {
                let class = if name.starts_with('>') { r#" class="right""# } else { "" };
                format!("<{tag}{class}>{}</{tag}>", escaped(cell))
            });
            format!("<tr>{run}{}</tr>\n", String::from_iter(each))
        };
        let head = line("th", "Run", names.iter().map(|name| name.trim_start_matches('>')).collect());
        let body: String = all
            .iter()
            .map(|(_, letter, row)| line("td", letter, row.iter().map(String::as_str).collect()))
            .collect();
        if all.is_empty() {
            String::new()
        } else {
            format!("<div class=\"scroll\"><table>\n{head}{body}</table></div>")
        }
    }

    fn head(&self) -> String {
        let mut out = "<h1>Benchmark of a cairn cluster</h1>\n".to_owned();
        let labels =
            if self.runs.len() > 1 { ["Run A, solid lines: ", "Run B, dashed lines: "] } else { [""; 2] };
        for (run, label) in self.runs.iter().zip(labels) {
            out += &format!("<p>{label}{}</p>\n", escaped(&run.title()));
            out.extend(
                run.failures
                    .iter()
                    .map(|why| format!("<p class=\"failure\">Not measured: {}</p>\n", escaped(why))),
            );
            out.extend(run.notes.iter().map(|note| format!("<p>{}</p>\n", escaped(note))));
        }
        out
    }

    fn loads(&self) -> String {
        let names = [
            "Load",
            ">Rate",
            ">Median",
            ">p99",
            ">p99.9",
            ">OSDs' CPU per operation",
            ">Limit of the hardware",
            "Set by",
            ">Reached",
        ];
        let row = |row: &Row| {
            let latencies =
                [row.latency.p50_us, row.latency.p99_us, row.latency.p999_us].map(|us| time(us as f64));
            let limit = [
                row.hardware.map(|it| rate(row, it.ops_per_s)),
                row.hardware.map(|it| it.by.name().into()),
                row.share().map(percent),
            ];
            let first = [load_name(&row.work, row.block_len, row.depth), rate(row, row.ops_per_s)];
            [&first[..], &latencies, &[time(row.osds_cpu_us)], &limit.map(or_dash)].concat()
        };
        let about = "A write is answered when all replicas have it on disk. The limit is what disks and network allow without cairn.";
        section("One client", about, &self.table(&names, |run| run.rows.iter().map(row).collect()))
    }

    fn depths(&self) -> String {
        let chart = |work: &str| {
            let series = self.runs.iter().enumerate().flat_map(|(at, run)| {
                let latencies: [fn(&Row) -> u64; 2] = [|row| row.latency.p50_us, |row| row.latency.p99_us];
                latencies.into_iter().enumerate().map(move |(colour, us)| {
                    let rows = run.depths.iter().filter(|row| row.work == work);
                    let points = rows.map(|row| (row.ops_per_s, us(row) as f64 / 1e3, row.depth.to_string()));
                    Series { colour, is_dashed: at > 0, points: points.collect() }
                })
            });
            let (y_title, series) = (&format!("4 KiB {}: latency, ms", what(work)), series.collect());
            Chart {
                size: (560.0, 290.0),
                x_title: "IOPS",
                y_title,
                is_logarithmic: true,
                y_range: None,
                series,
                bands: Vec::new(),
            }
            .draw()
        };
        if self.runs.iter().all(|run| run.depths.is_empty()) {
            return String::new();
        }
        let about =
            "Each point is a queue depth. The lower line is the median, the upper one the 99th percentile.";
        section(
            "IOPS against latency",
            about,
            &format!("<div class=\"columns\">{}{}</div>", chart("randwrite"), chart("randread")),
        )
    }

    fn redundancy(&self) -> String {
        let Some(first) = self.runs.iter().find_map(|run| run.redundancy.first()) else {
            return String::new();
        };
        let loads: Vec<_> = first
            .rows
            .iter()
            .map(|row| format!(">{}", load_name(&row.work, row.block_len, row.depth)))
            .collect();
        let names: Vec<&str> =
            ["Redundancy", ">Space"].into_iter().chain(loads.iter().map(String::as_str)).collect();
        let rows = |run: &Report| {
            let each = run.redundancy.iter().map(|kind| {
                let rates = kind.rows.iter().zip(&run.redundancy[0].rows).map(|(row, best)| {
                    format!(
                        "{} ({})",
                        rate(row, row.ops_per_s),
                        percent(row.ops_per_s / best.ops_per_s.max(1e-9))
                    )
                });
                [kind.name.clone(), format!("{:.1} ×", kind.space)].into_iter().chain(rates).collect()
            });
            each.collect()
        };
        let about = "Each in a temporary pool, and as a share of the first row. With a code, writes are replicated first and coded later.";
        section("The cost of redundancy", about, &self.table(&names, rows))
    }

    fn together(&self) -> String {
        let rows = |run: &Report| {
            let each = run.together.iter().map(|load| {
                let rates = || load.machines.values().map(|summary| summary.ops_per_s);
                let [sum, least, most] =
                    [rates().sum(), rates().fold(f64::MAX, f64::min), rates().fold(0.0, f64::max)];
                let p99 = load.machines.values().map(|summary| summary.latency.p99_us).max().unwrap_or(0);
                let (name, count) =
                    (load_name(&load.work, load.block_len, load.depth), load.machines.len().to_string());
                vec![
                    name,
                    count,
                    grouped(sum),
                    mb(sum * load.block_len as f64),
                    grouped(least),
                    grouped(most),
                    time(p99 as f64),
                ]
            });
            each.collect()
        };
        let names = [
            "Load of each",
            ">Machines",
            ">IOPS",
            ">MB/s",
            ">Slowest machine, IOPS",
            ">Fastest",
            ">Worst p99",
        ];
        section("Clients on all machines at once", "Each machine runs one client.", &self.table(&names, rows))
    }

    /// One figure of the timelines of a priority.
    fn lines(
        &self,
        priority: RecoveryPriority,
        colour: usize,
        figure: fn(&Point) -> Option<f64>,
    ) -> Vec<Series> {
        let each = self.runs.iter().enumerate().filter_map(|(at, run)| {
            let points = run
                .timeline(priority)?
                .points
                .iter()
                .filter_map(|point| Some((point.at_s, figure(point)?, String::new())));
            Some(Series { colour, is_dashed: at > 0, points: points.collect() })
        });
        each.collect()
    }

    fn recovery(&self) -> String {
        type Figure = (&'static str, fn(&Point) -> Option<f64>);
        const FIGURES: [Figure; 3] = [
            ("Client, writes per second", |point| Some(point.client_ops_per_s)),
            ("Client, p99 in ms", |point| Some(point.client_p99_us? as f64 / 1e3)),
            ("Recovery, MB/s", |point| Some(point.recovery_bytes_per_s / 1e6)),
        ];
        let mut columns = String::new();
        for priority in RecoveryPriority::ALL {
            let Some(shown) = self.runs.iter().find_map(|run| run.timeline(priority)) else { continue };
            columns += &format!("<div><h3>recovery_priority = {priority}</h3>");
            for (colour, (y_title, figure)) in FIGURES.into_iter().enumerate() {
                let all = RecoveryPriority::ALL.map(|other| self.lines(other, colour, figure));
                let (y_range, series) =
                    (Some(range(all.iter().flatten())), self.lines(priority, colour, figure));
                let named = shown
                    .phases
                    .iter()
                    .map(|phase| (phase.begins_s, if colour == 2 { phase.name.as_str() } else { "" }));
                let (size, is_logarithmic) = ((380.0, 170.0), colour == 1);
                columns += &Chart {
                    size,
                    x_title: "seconds",
                    y_title,
                    is_logarithmic,
                    y_range,
                    series,
                    bands: named.collect(),
                }
                .draw();
            }
            columns += "</div>";
        }
        let row = |timeline: &Timeline| {
            let figures = [Phase::CATCH_UP, Phase::REBUILD].map(|name| {
                let rates = timeline.phase(name).filter(|phase| phase.bytes > 0).map(|phase| &phase.rates);
                let client = rates.filter(|_| timeline.has_client);
                let p99 = client.and_then(|it| Some(time(it.client_p99_us? as f64)));
                [
                    rates.map(|it| mb(it.recovery_bytes_per_s)),
                    client.map(|it| grouped(it.client_ops_per_s)),
                    p99,
                ]
                .map(or_dash)
            });
            [&[timeline.name()][..], &figures.concat()].concat()
        };
        let names = [
            "Priority",
            ">Catch-up, MB/s",
            ">Client, writes/s",
            ">Client, p99",
            ">Rebuild, MB/s",
            ">Client, writes/s",
            ">Client, p99",
        ];
        let table = self.table(&names, |run| run.timelines.iter().map(row).collect());
        let about = "A client writes 4 KiB at depth 1. An OSD is marked down, misses a rewrite of the image, and catches up. Then \
                     one replica of each PG is emptied and rebuilt.";
        section(
            "Failure and recovery",
            about,
            &if table.is_empty() { table } else { format!("{table}<div class=\"columns\">{columns}</div>") },
        )
    }

    fn hardware(&self) -> String {
        let machines =
            self.table(&["Machine", ">Processors", ">Memory", "Kernel", "Disks of the OSDs"], |run| {
                let each = run.machines.iter();
                each.map(|it| {
                    vec![
                        it.name.clone(),
                        it.processors.to_string(),
                        text::bytes(it.memory_bytes),
                        it.kernel.clone(),
                        it.disks.join(", "),
                    ]
                })
                .collect()
            });
        let names =
            ["Disk without cairn", ">Write", ">Writes/s", ">Write, MB/s", ">Read", ">Reads/s", ">Read, MB/s"];
        let disks = self.table(&names, |run| {
            let each = run.disks.iter().map(|it| {
                let writes = [time(it.write_us), grouped(it.writes_per_s), mb(it.write_bytes_per_s)];
                [
                    &[it.osd.to_string()][..],
                    &writes,
                    &[time(it.read_us), grouped(it.reads_per_s), mb(it.read_bytes_per_s)],
                ]
                .concat()
            });
            each.collect()
        });
        let network =
            self.table(&["Network from", "To", ">Round trip, µs", ">One connection, MB/s"], |run| {
                run.network
                    .iter()
                    .map(|it| {
                        vec![it.from.clone(), it.to.clone(), number(it.round_trip_us), mb(it.bytes_per_s)]
                    })
                    .collect()
            });
        let settings = self.table(&["Setting", "Value"], |run| {
            let pool = &run.pool;
            let own = [
                ("cluster", run.fsid.to_string()),
                ("health before", run.health.clone()),
                (
                    "pool",
                    format!(
                        "size {}, min_size {}, {} PGs on {} OSDs",
                        pool.size, pool.min_size, pool.pg_num, pool.osds
                    ),
                ),
                ("image", text::bytes(pool.image_bytes)),
            ];
            let changed = run.settings.iter().map(|(name, value)| vec![name.clone(), value.clone()]);
            own.into_iter().map(|(name, value)| vec![name.to_owned(), value]).chain(changed).collect()
        });
        section(
            "Hardware and settings",
            "Settings that are not listed have their defaults.",
            &[machines, disks, network, settings].concat(),
        )
    }
}

#[test]
fn a_page_keeps_names_as_text_and_can_be_read_back() {
    let mut run = super::report::tests::sample();
    run.pool.name = "</script><b>".into();
    let page = draw(&[&run, &run]).unwrap();
    assert!(!page.contains("<b>") && page.contains("&lt;b&gt;") && page.contains("<td>B</td>"), "{page}");
    assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
    let file = tempfile::NamedTempFile::new().unwrap();
    for saved in [page, format!("\u{feff}{}", serde_json::to_string(&run).unwrap())] {
        std::fs::write(&file, saved).unwrap();
        assert_eq!(read(file.path()).unwrap().as_text(), run.as_text());
    }
}
