//! The plot of latency against throughput.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use plotters::prelude::*;

use crate::report::{Point, Subject};

/// In the order of [`Subject`]; distinguishable with colour blindness.
const COLOURS: [RGBColor; 3] = [
    RGBColor(0, 114, 178),
    RGBColor(153, 153, 153),
    RGBColor(0, 158, 115),
];

pub fn draw(path: &Path, curves: &BTreeMap<Subject, Vec<Point>>) -> Result<(), Box<dyn Error>> {
    let page = SVGBackend::new(path, (960, 400)).into_drawing_area();
    page.fill(&WHITE)?;
    let slowest = curves
        .values()
        .flatten()
        .map(|point| point.p99_ms)
        .fold(10.0, f64::max);
    for (area, is_tail) in page.split_evenly((1, 2)).iter().zip([false, true]) {
        let mut chart = ChartBuilder::on(area)
            .margin(16)
            .x_label_area_size(44)
            .y_label_area_size(56)
            .build_cartesian_2d(
                (400.0..200_000.0_f64).log_scale(),
                (0.2..slowest * 1.5).log_scale(),
            )?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(("sans-serif", 16))
            .x_label_formatter(&|rate| format!("{rate:.0}"))
            .y_label_formatter(&|ms| format!("{}", *ms as f32))
            .x_desc("records of 1 KiB a second")
            .y_desc(if is_tail { "p99, ms" } else { "p50, ms" })
            .draw()?;
        for (&subject, points) in curves {
            let style = COLOURS[subject as usize].filled().stroke_width(2);
            let xy = |point: &Point| {
                (
                    point.messages_per_second,
                    if is_tail { point.p99_ms } else { point.p50_ms },
                )
            };
            chart
                .draw_series(LineSeries::new(points.iter().map(xy), style).point_size(3))?
                .label(subject.title())
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        if !is_tail {
            let mut legend = chart.configure_series_labels();
            legend
                .position(SeriesLabelPosition::UpperLeft)
                .label_font(("sans-serif", 16))
                .background_style(WHITE)
                .draw()?;
        }
    }
    Ok(page.present()?)
}
