//! The rate and the 99th percentile of each policy by the number of producers, with a column of charts for each disk.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

use super::super::chart::{COLORS, FONT};
use super::{Cell, DISKS, POLICIES, PRODUCERS, grouped};

/// A logarithmic axis has room only for the numbers that begin with 1, 2 or 5.
fn label(value: f64) -> String {
    match format!("{value:.0e}").chars().next() {
        Some('1' | '2' | '5') if value < 1.0 => format!("{value:.1}"),
        Some('1' | '2' | '5') => grouped(value),
        _ => String::new(),
    }
}

pub fn draw(cells: &[Cell], path: &Path) -> Result<()> {
    let image = SVGBackend::new(path, (1140, 680)).into_drawing_area();
    image.fill(&WHITE)?;
    for (at, area) in image.split_evenly((2, DISKS.len())).iter().enumerate() {
        let (disk, is_rate) = (DISKS[at % DISKS.len()].0, at < DISKS.len());
        let values = |cell: &Cell| {
            if is_rate { cell.rates() } else { cell.p99s_us().iter().map(|us| us / 1e3).collect() }
        };
        let values: Vec<Vec<f64>> = cells.iter().filter(|cell| cell.disk == disk).map(values).collect();
        let (least, most) = values.iter().flatten().fold((f64::MAX, 0.0), |(a, b), x| (x.min(a), x.max(b)));
        let mut chart = ChartBuilder::on(area)
            .caption(disk, ("sans-serif", 19))
            .margin(16)
            .x_label_area_size(40)
            .y_label_area_size(80)
            .build_cartesian_2d(0..PRODUCERS.len() - 1, (least / 1.5..most * 1.5).log_scale())?;
        chart
            .configure_mesh()
            .x_max_light_lines(1)
            .y_max_light_lines(0)
            .label_style(FONT)
            .x_desc("producers")
            .y_desc(if is_rate { "records a second" } else { "p99, ms" })
            .x_label_formatter(&|x| PRODUCERS.get(*x).map_or_else(String::new, u32::to_string))
            .y_label_formatter(&|y| label(*y))
            .draw()?;
        // The adaptive policy last, so that it hides the others where they are equal.
        for (policy, (title, _)) in POLICIES.iter().enumerate().rev() {
            let style = COLORS[[0, 3, 1, 4][policy]].stroke_width(if policy == 0 { 3 } else { 2 });
            chart
                .draw_series(LineSeries::new(
                    values.iter().map(|of_load| of_load[policy]).enumerate(),
                    style,
                ))?
                .label(*title)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        if at == 0 {
            chart
                .configure_series_labels()
                .position(SeriesLabelPosition::LowerRight)
                .label_font(FONT)
                .draw()?;
        }
    }
    Ok(image.present()?)
}
