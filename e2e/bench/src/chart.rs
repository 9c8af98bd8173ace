//! The style of all plots.

use plotters::prelude::{BLACK, RGBColor};

pub const COLORS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(0, 158, 115),
    RGBColor(86, 180, 233),
    RGBColor(213, 94, 0),
    RGBColor(204, 121, 167),
    BLACK,
];
pub const FONT: (&str, u32) = ("sans-serif", 16);
