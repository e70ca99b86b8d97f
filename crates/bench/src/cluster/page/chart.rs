//! Line charts as SVG elements of the page.

use crate::cluster::svg::{escaped, grouped};
use std::fmt::Write;

/// Left, top, right and bottom of the plot, from the edges of the picture.
const MARGINS: [f64; 4] = [58.0, 26.0, 16.0, 38.0];

pub struct Series {
    /// Number of its colour.
    pub colour: usize,
    pub is_dashed: bool,
    /// A point with a label is marked.
    pub points: Vec<(f64, f64, String)>,
}

pub struct Chart<'a> {
    pub size: (f64, f64),
    pub x_title: &'a str,
    pub y_title: &'a str,
    pub is_logarithmic: bool,
    /// Charts that stand side by side get the same scale from it.
    pub y_range: Option<(f64, f64)>,
    pub series: Vec<Series>,
    /// Named spans, each from its position up to the next.
    pub bands: Vec<(f64, &'a str)>,
}

/// Round numbers from 0 to at least `most`.
fn linear_ticks(most: f64) -> Vec<f64> {
    let most = if most > 0.0 { most } else { 1.0 };
    let power = 10_f64.powf((most / 4.0).log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .map(|it| it * power)
        .find(|step| most / step <= 5.0)
        .unwrap_or(most);
    (0..=(most / step).ceil() as u32).map(|at| f64::from(at) * step).collect()
}

fn powers_of_ten(least: f64, most: f64) -> Vec<f64> {
    let first = least.max(1e-3).min(most.max(1e-3)).log10().floor() as i32;
    (first..=(most.log10().ceil() as i32).max(first + 1)).map(|power| 10_f64.powi(power)).collect()
}

fn label(value: f64) -> String {
    if value < 100.0 { format!("{}", (value * 1e3).round() / 1e3) } else { grouped(value) }
}

/// The least and the largest y of some series.
pub fn range<'a>(series: impl IntoIterator<Item = &'a Series>) -> (f64, f64) {
    let all = series.into_iter().flat_map(|series| &series.points);
    all.fold((f64::MAX, 0.0), |(least, most), (_, y, _)| (y.min(least), y.max(most)))
}

impl Chart<'_> {
    pub fn draw(&self) -> String {
        let ((width, height), [left, top, right, bottom]) = (self.size, MARGINS);
        let (right, bottom) = (width - right, height - bottom);
        let (least, most) = self.y_range.unwrap_or_else(|| range(&self.series));
        let xs = linear_ticks(
            self.series.iter().flat_map(|series| &series.points).fold(0.0, |most, point| point.0.max(most)),
        );
        let ys = if self.is_logarithmic { powers_of_ten(least, most) } else { linear_ticks(most) };
        let scaled = |y: f64| if self.is_logarithmic { y.max(ys[0]).log10() } else { y };
        let x_of = |x: f64| left + (right - left) * x / xs[xs.len() - 1];
        let y_of = |y: f64| {
            bottom - (bottom - top) * (scaled(y) - scaled(ys[0])) / (scaled(ys[ys.len() - 1]) - scaled(ys[0]))
        };
        let (x_title, y_title) = (escaped(self.x_title), escaped(self.y_title));
        // Writing to a String cannot fail.
        let mut out = format!(
            r#"<svg viewBox="0 0 {width} {height}" role="img" aria-label="{y_title} over {x_title}">"#
        );
        let ends = self.bands.iter().skip(1).map(|(from, _)| x_of(*from)).chain([right]);
        // They follow all bands, which would cover the longer ones.
        let mut names = String::new();
        for (at, ((from, name), end)) in self.bands.iter().zip(ends).enumerate() {
            let (x, y, name) = (x_of(*from), top + 10.0 + 11.0 * (at % 3) as f64, escaped(name));
            let _ = write!(
                out,
                r#"<rect class="band{}" x="{x:.1}" y="{top}" width="{:.1}" height="{}"/>"#,
                at % 2,
                end - x,
                bottom - top
            );
            let _ = write!(names, r#"<text class="tiny" x="{:.1}" y="{y}">{name}</text>"#, x + 2.0);
        }
        out += &names;
        for y in &ys {
            let (at, text) = (y_of(*y), label(*y));
            let _ = write!(out, r#"<path class="grid" d="M{left} {at:.1}H{right}"/>"#);
            let _ = write!(out, r#"<text class="end" x="{}" y="{:.1}">{text}</text>"#, left - 6.0, at + 4.0);
        }
        for x in &xs {
            let _ = write!(
                out,
                r#"<text class="middle" x="{:.1}" y="{}">{}</text>"#,
                x_of(*x),
                bottom + 15.0,
                label(*x)
            );
        }
        let _ = write!(out, r#"<text class="title" x="4" y="14">{y_title}</text>"#);
        let _ = write!(out, r#"<text class="end" x="{right}" y="{}">{x_title}</text>"#, height - 5.0);
        for Series { colour, is_dashed, points } in &self.series {
            let line: String =
                points.iter().map(|(x, y, _)| format!("{:.1},{:.1} ", x_of(*x), y_of(*y))).collect();
            let dashed = if *is_dashed { " dashed" } else { "" };
            let _ = write!(out, r#"<g class="c{colour}{dashed}"><polyline points="{}"/>"#, line.trim_end());
            for (x, y, text) in points.iter().filter(|(.., text)| !text.is_empty()) {
                let (x, y) = (x_of(*x), y_of(*y));
                let _ = write!(out, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3"/>"#);
                if !is_dashed {
                    let _ = write!(
                        out,
                        r#"<text class="tiny end" x="{:.1}" y="{:.1}">{}</text>"#,
                        x - 4.0,
                        y - 5.0,
                        escaped(text)
                    );
                }
            }
            out += "</g>";
        }
        out + "</svg>"
    }
}

#[test]
fn scales_end_at_round_numbers() {
    assert_eq!(linear_ticks(1_730.0), [0.0, 500.0, 1_000.0, 1_500.0, 2_000.0]);
    assert_eq!(linear_ticks(0.0).last(), Some(&1.0));
    assert_eq!(powers_of_ten(0.4, 31.0), [0.1, 1.0, 10.0, 100.0]);
    assert_eq!(powers_of_ten(f64::MAX, 0.0).len(), 2);
}
