//! The produce latency of each server by percentile, with one chart for each rate.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

use super::super::chart::{COLORS, FONT};
use super::{Measured, RATES, grouped};

pub fn draw(all: &[&Measured], path: &Path) -> Result<()> {
    let image = SVGBackend::new(path, (960, 480)).into_drawing_area();
    image.fill(&WHITE)?;
    let slowest_ms = all.iter().map(|one| one.report.latency.p9999_us / 1e3).fold(10.0, f64::max);
    for (area, rate) in image.split_evenly((1, RATES.len())).iter().zip(RATES) {
        let mut chart = ChartBuilder::on(area)
            .caption(format!("{} records of 1 KiB a second", grouped(rate as f64)), ("sans-serif", 19))
            .margin(24)
            .x_label_area_size(40)
            .y_label_area_size(64)
            // A percentile is at the inverse of the part of the records that is slower.
            .build_cartesian_2d((1.99..10_001.0).log_scale(), (0.1..slowest_ms * 1.5).log_scale())?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .label_style(FONT)
            .x_desc("percentile")
            .y_desc("produce latency, ms")
            .x_label_formatter(&|x: &f64| format!("{}", (1e4 - 1e4 / x).round() / 100.0))
            .y_label_formatter(&|ms: &f64| format!("{}", (ms * 10.0).round() / 10.0))
            .draw()?;
        for (one, color) in all.iter().filter(|one| one.report.rate == Some(rate)).zip(COLORS.iter().cycle())
        {
            let points = one
                .report
                .latency
                .curve
                .iter()
                .map(|(percentile, us)| (100.0 / (100.0 - percentile), us / 1e3));
            let style = color.stroke_width(2);
            chart
                .draw_series(LineSeries::new(points, style))?
                .label(one.server)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        let mut legend = chart.configure_series_labels();
        legend
            .position(SeriesLabelPosition::LowerRight)
            .label_font(FONT)
            .background_style(WHITE.mix(0.8))
            .draw()?;
    }
    Ok(image.present()?)
}
