//! The README's chart. Each load has a bar from the middle: to the right if Chronik is ahead, and to the left if Kafka is.

use anyhow::Result;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::headline::Headline;
use crate::chart::{COLORS, FONT};

/// In pixels.
const WIDTH: i32 = 960;
const ROW_HEIGHT: i32 = 44;
const BAR_HEIGHT: i32 = 24;
const MARGIN: i32 = 12;
/// The names of the loads end here.
const NAMES_END: i32 = 340;
/// The room for a verdict beside the longest bar of each side.
const VERDICT_WIDTH: i32 = 130;

const GREY: RGBColor = RGBColor(110, 110, 110);

/// The chart as SVG. The scale is logarithmic, so that twice as good is as long as twice as bad.
pub fn draw(headlines: &[Headline]) -> Result<String> {
    let doublings = || headlines.iter().map(|headline| headline.advantage.log2());
    let (left, right) = (doublings().fold(-1.0, f64::min), doublings().fold(1.0, f64::max));
    let pixels = f64::from(WIDTH - NAMES_END - 2 * VERDICT_WIDTH) / (right - left);
    let x_of = |doublings: f64| NAMES_END + VERDICT_WIDTH + ((doublings - left) * pixels) as i32;
    let middle = x_of(0.0);
    let bottom = ROW_HEIGHT * (headlines.len() as i32 + 1);

    let mut svg = String::new();
    let image =
        SVGBackend::with_string(&mut svg, (WIDTH as u32, (bottom + MARGIN) as u32)).into_drawing_area();
    let write = |text: &str, style: TextStyle<'_>, anchor: HPos, at: (i32, i32)| {
        image.draw_text(text, &style.pos(Pos::new(anchor, VPos::Center)), at)
    };
    let small = || (FONT.0, FONT.1 - 1).into_font().color(&GREY);
    let large = || (FONT.0, FONT.1 + 3).into_font().color(&BLACK);
    image.fill(&WHITE)?;
    write("Kafka is ahead", large(), HPos::Right, (middle - MARGIN, ROW_HEIGHT / 2))?;
    write("Chronik is ahead (log scale)", large(), HPos::Left, (middle + MARGIN, ROW_HEIGHT / 2))?;

    for (row, headline) in (1..).zip(headlines) {
        let y = ROW_HEIGHT * row + ROW_HEIGHT / 2;
        write(headline.load, large(), HPos::Right, (NAMES_END, y - 8))?;
        write(headline.figure, small(), HPos::Right, (NAMES_END, y + 9))?;

        let end = x_of(headline.advantage.log2());
        let corners = [(middle.min(end), y - BAR_HEIGHT / 2), (middle.max(end), y + BAR_HEIGHT / 2)];
        image.draw(&Rectangle::new(corners, color(headline).filled()))?;
        let (anchor, x) = if end < middle { (HPos::Right, end - MARGIN) } else { (HPos::Left, end + MARGIN) };
        write(&headline.verdict(), large(), anchor, (x, y))?;
    }

    image.draw(&PathElement::new([(middle, MARGIN), (middle, bottom)], BLACK))?;
    image.present()?;
    drop(image);
    Ok(svg)
}

fn color(headline: &Headline) -> RGBColor {
    // As in the plot of the latency.
    let [chronik, _, _, kafka, ..] = COLORS;
    if headline.is_noise {
        GREY
    } else if headline.advantage >= 1.0 {
        chronik
    } else {
        kafka
    }
}
