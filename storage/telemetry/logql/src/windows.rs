//! Turns samples that come in any order into a value for each step of a query.
//!
//! The samples that lie in the windows of the same steps share a **cell**, so a series has at most two cells for each step,
//! however many lines it has. A window is then a run of neighbouring cells.

/// The steps of a query, as one range aggregation sees them. All times are Unix nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepWindows {
    /// The last time in the first window.
    pub(crate) first_end_ns: i64,
    pub(crate) step_ns: i64,
    pub(crate) steps: u32,
    pub(crate) range_ns: i64,
}

/// The first and the last step whose windows hold a cell.
pub(crate) type StepSpan = (u32, u32);

impl StepWindows {
    pub(crate) fn time_ns(&self) -> std::ops::Range<i64> {
        self.first_end_ns - self.range_ns + 1
            ..self.first_end_ns + i64::from(self.steps - 1) * self.step_ns + 1
    }

    /// `None` for a time between two windows. A window includes its end, and not its start.
    pub(crate) fn steps_of(&self, time_ns: i64) -> Option<StepSpan> {
        let since_ns = time_ns - self.first_end_ns;
        let first = ((since_ns - 1).div_euclid(self.step_ns) + 1).max(0);
        let last = (since_ns + self.range_ns - 1).div_euclid(self.step_ns).min(i64::from(self.steps) - 1);
        (first <= last).then_some((first as u32, last as u32))
    }
}

/// What all functions but the quantile need of some samples.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampleSummary {
    pub(crate) count: f64,
    pub(crate) sum: f64,
    /// The sum of the squared distances from the mean.
    pub(crate) spread: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// With their times.
    pub(crate) first: (i64, f64),
    pub(crate) last: (i64, f64),
}

impl SampleSummary {
    pub(crate) fn of(time_ns: i64, value: f64) -> Self {
        let sample = (time_ns, value);
        Self { count: 1.0, sum: value, spread: 0.0, min: value, max: value, first: sample, last: sample }
    }

    pub(crate) fn join(self, other: Self) -> Self {
        let (count, distance) = (self.count + other.count, other.sum / other.count - self.sum / self.count);
        Self {
            count,
            sum: self.sum + other.sum,
            spread: self.spread + other.spread + distance * distance * self.count * other.count / count,
            min: self.min.min(other.min),
            max: self.max.max(other.max),
            first: if other.first.0 < self.first.0 { other.first } else { self.first },
            last: if other.last.0 > self.last.0 { other.last } else { self.last },
        }
    }
}

#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) steps: StepSpan,
    pub(crate) summary: SampleSummary,
    /// Only for a quantile.
    pub(crate) values: Vec<f64>,
}

/// Calls `visit` with each step whose window is not empty, its summary and its cells. `cells` are one series', in order.
///
/// Nothing is ever subtracted, so rounding errors do not pile up. The window is a queue of two stacks: `front` has the summaries
/// of the older cells from each to the last of them, and `back` that of the newer ones.
pub(crate) fn slide<E>(
    cells: &[Cell],
    mut visit: impl FnMut(u32, SampleSummary, &[Cell]) -> Result<(), E>,
) -> Result<(), E> {
    let join = |one: Option<SampleSummary>, other: SampleSummary| one.map_or(other, |one| one.join(other));
    let (mut front, mut back) = (Vec::<SampleSummary>::new(), None);
    let (mut head, mut tail, mut step) = (0, 0, 0);
    while head < cells.len() {
        step = step.max(cells[head].steps.0);
        while let Some(cell) = cells.get(tail).filter(|cell| cell.steps.0 <= step) {
            (back, tail) = (Some(join(back, cell.summary)), tail + 1);
        }
        let summary = front.last().copied().into_iter().chain(back).reduce(SampleSummary::join);
        visit(step, summary.expect("the first cell is in the window"), &cells[head..tail])?;
        step += 1;
        while head < tail && cells[head].steps.1 < step {
            if front.is_empty() {
                for cell in cells[head..tail].iter().rev() {
                    front.push(join(front.last().copied(), cell.summary));
                }
                back = None;
            }
            front.pop();
            head += 1;
        }
    }
    Ok(())
}

/// Interpolates between the two nearest ranks, as Prometheus does.
pub(crate) fn quantile(fraction: f64, cells: &[Cell]) -> f64 {
    if !(0.0..=1.0).contains(&fraction) {
        return fraction * f64::INFINITY;
    }
    let mut values = Vec::from_iter(cells.iter().flat_map(|cell| cell.values.iter().copied()));
    let rank = fraction * (values.len() - 1) as f64;
    let (_, lower, above) = values.select_nth_unstable_by(rank as usize, f64::total_cmp);
    match above.iter().copied().reduce(f64::min).filter(|_| rank.fract() > 0.0) {
        Some(upper) => *lower * (1.0 - rank.fract()) + upper * rank.fract(),
        None => *lower,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeMap;

    /// Windows that overlap, touch or leave gaps have exactly the samples in `(end - range, end]`.
    #[test]
    fn windows_agree_with_their_definition() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let (step_ns, range_ns) = (random.random_range(1..12), random.random_range(1..40));
            let windows =
                StepWindows { first_end_ns: 30, step_ns, steps: random.random_range(1..15), range_ns };
            let times =
                Vec::from_iter((0..random.random_range(0..25)).map(|_| random.random_range(0..150_i64)));
            let mut cells = BTreeMap::<_, Cell>::new();
            for &time in times.iter().filter(|time| windows.time_ns().contains(time)) {
                let Some(steps) = windows.steps_of(time) else { continue };
                let summary = SampleSummary::of(time, time as f64);
                let cell = cells.entry(steps).and_modify(|cell| cell.summary = cell.summary.join(summary));
                cell.or_insert(Cell { steps, summary, values: Vec::new() }).values.push(time as f64);
            }
            let mut found = Vec::new();
            let collect = |step, it: SampleSummary, cells: &[Cell]| {
                found.push((
                    step,
                    it.sum,
                    it.first.1,
                    it.max,
                    (it.spread * it.count).round(),
                    quantile(1.0, cells),
                ));
                Ok::<_, ()>(())
            };
            slide(&Vec::from_iter(cells.into_values()), collect).unwrap();
            let expected = (0..windows.steps).filter_map(|step| {
                let end = 30 + i64::from(step) * step_ns;
                let inside =
                    Vec::from_iter(times.iter().copied().filter(|it| end - range_ns < *it && *it <= end));
                let (sum, squares) =
                    (inside.iter().sum::<i64>(), inside.iter().map(|it| it * it).sum::<i64>());
                let (min, max) = (*inside.iter().min()? as f64, *inside.iter().max()? as f64);
                Some((step, sum as f64, min, max, (squares * inside.len() as i64 - sum * sum) as f64, max))
            });
            assert_eq!(found, Vec::from_iter(expected), "{windows:?} {times:?}");
        }
    }
}
