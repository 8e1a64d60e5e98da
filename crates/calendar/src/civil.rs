//! One calendar in one time zone: which local times it names, and the instants that they are.
//!
//! When clocks are put back, an hour of local time comes twice; when they are put forward, one does not come at all. People want a daily
//! job to run once on such a day, and an hourly job to run every hour. Which of them a calendar is, its hours tell:
//!
//! - Hours in a range (`*`, `1-5`) are *hour by hour*. They match whatever the clocks show: both times in the hour that repeats, never in the
//!   one that is skipped. So the time between two runs stays an hour.
//! - Any other hour is *fixed* and matches once a day. In the hour that repeats, one of the two passes counts. A time that is skipped is
//!   replaced by the time that clocks show then: 02:30 becomes 03:30.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{Offset, TimeZone};
use mainstay_api::temporal::schedule::v1::{Range, StructuredCalendarSpec};

use crate::fields::YEARS;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// The bit set of all seconds of a minute, or all minutes of an hour.
pub(crate) const ALL_SIXTY: u64 = (1 << 60) - 1;
const ALL_HOURS: u64 = (1 << 24) - 1;

/// A calendar, as bit sets of the values that match. For years, bit 0 is the first of [`YEARS`].
#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    pub(crate) seconds: u64,
    pub(crate) minutes: u64,
    pub(crate) hours: Hours,
    pub(crate) days: u64,
    pub(crate) months: u64,
    pub(crate) weekdays: u64,
    /// Whether a day matches by its date or by its weekday; else it must by both.
    pub(crate) by_either_day: bool,
    /// None: every year.
    pub(crate) years: Option<u128>,
    /// Which pass of an hour that repeats counts for a fixed one.
    pub(crate) pass: Pass,
}

/// The hours that match.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hours {
    pub(crate) all: u64,
    /// Those of them that follow each other in a range.
    pub(crate) hour_by_hour: u64,
}

impl Hours {
    /// Adds a range with a step.
    pub(crate) fn add(&mut self, range: &Range) {
        let hours = bits(std::slice::from_ref(range));
        self.all |= hours;

        let is_consecutive = range.step <= 1 && range.end > range.start;
        if is_consecutive {
            self.hour_by_hour |= hours;
        }
        // A calendar that names every hour is hourly, however it was written.
        if self.all == ALL_HOURS {
            self.hour_by_hour = ALL_HOURS;
        }
    }
}

/// One of the two passes of an hour that repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pass {
    First,
    /// The second in zones east of Greenwich, the first in zones west of it, as schedules of Temporal have it.
    ByLongitude,
}

/// A time of a calendar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit {
    /// In seconds since the epoch.
    pub(crate) second: i64,
    /// The local time that the calendar names. Clocks show another if they have just skipped it.
    pub(crate) local: DateTime,
}

/// A span of time in which local times are read with one offset. Only some of the calendar's hours may count in it.
struct Piece {
    /// Its first second since the epoch.
    from: i64,
    /// The first second after it.
    to: i64,
    /// The seconds by which local time is ahead of UTC.
    offset: i64,
    /// The bit set of the hours that match in it.
    hours: u64,
}

/// Hour, minute, second.
type Clock = (u32, u32, u32);

const MIDNIGHT: Clock = (0, 0, 0);

impl Calendar {
    /// Compiles a calendar of a schedule into bit sets. A day must match both the day of the month and the weekday.
    /// In an hour that repeats, fixed hours match as in Temporal: in the second pass east of Greenwich, else the first.
    pub(crate) fn new(spec: &StructuredCalendarSpec) -> Self {
        let years = if spec.year.is_empty() {
            None
        } else {
            let in_range = values(&spec.year).filter(|year| (YEARS.0..=YEARS.1).contains(year));
            Some(in_range.fold(0, |bits, year| bits | 1 << (year - YEARS.0)))
        };

        let mut hours = Hours::default();
        for range in &spec.hour {
            hours.add(range);
        }

        Self {
            seconds: bits(&spec.second),
            minutes: bits(&spec.minute),
            hours,
            days: bits(&spec.day_of_month),
            months: bits(&spec.month),
            weekdays: bits(&spec.day_of_week),
            by_either_day: false,
            years,
            pass: Pass::ByLongitude,
        }
    }

    /// Whether there is any time that it names.
    pub(crate) fn ever_comes(&self) -> bool {
        // The search begins in a leap year, and until the last year every date falls on every weekday.
        self.next_local(
            Date::constant(YEARS.0 as i16, 1, 1).at(0, 0, 0, 0),
            self.hours.all,
        )
        .is_some()
    }

    /// The first time after this instant, in seconds since the epoch. None after the last of [`YEARS`].
    pub(crate) fn next(&self, zone: &TimeZone, after: i64) -> Option<Hit> {
        let mut from = after.checked_add(1)?;
        loop {
            let period = OffsetPeriod::at(zone, from)?;
            if let Some(hit) = self.first_in_period(&period, from) {
                return Some(hit);
            }

            // The next time that matches may be years ahead. Periods before it are skipped; offsets differ by less than two days.
            let local_end = local(period.end.checked_add(period.offset.min(period.after))?)?;
            let next_match = seconds(self.next_local(local_end, self.hours.all)?);
            from = period.end.max(next_match - 2 * DAY);
        }
    }

    /// The first time in a period from an instant on. The pieces of a period can overlap, so each of them is searched.
    fn first_in_period(&self, period: &OffsetPeriod, from: i64) -> Option<Hit> {
        let mut earliest: Option<Hit> = None;
        for piece in self.pieces(period) {
            let from = from.max(piece.from);
            let may_improve =
                from < piece.to && earliest.is_none_or(|earliest| from < earliest.second);
            if may_improve
                && let Some(hit) = self.first(&piece, from)
                && earliest.is_none_or(|earliest| hit.second < earliest.second)
            {
                earliest = Some(hit);
            }
        }
        earliest
    }

    /// The calendar's times that fall on this instant. There can be two: the local time that clocks show, and one that they have skipped.
    pub(crate) fn hits(&self, zone: &TimeZone, second: i64) -> impl Iterator<Item = Hit> {
        let pieces = OffsetPeriod::at(zone, second)
            .into_iter()
            .flat_map(|period| self.pieces(&period));
        let here = pieces.filter(move |piece| (piece.from..piece.to).contains(&second));
        here.filter_map(move |piece| self.first(&piece, second))
            .filter(move |hit| hit.second == second)
    }

    /// Divides a period between two changes of the clocks into the hour that repeats from the period before, the plain time, and the hour that
    /// repeats after it. The last piece is the hour that was skipped at the period's beginning, read with the offset from before.
    fn pieces(&self, period: &OffsetPeriod) -> [Piece; 4] {
        let OffsetPeriod {
            start,
            end,
            before,
            offset,
            after,
        } = *period;

        // By how many seconds the clocks jump at each end of the period.
        let skipped_at_start = (offset - before).max(0);
        let repeated_at_start = (before - offset).max(0);
        let repeated_at_end = (offset - after).max(0);
        let plain_from = start.saturating_add(repeated_at_start).min(end);
        let plain_to = end.saturating_sub(repeated_at_end).max(start);

        // Fixed hours match only in the pass of a repeated hour that counts. Hours in a range (`hour_by_hour`) match in
        // both.
        let hours_of = |counts: bool| {
            if counts {
                self.hours.all
            } else {
                self.hours.hour_by_hour
            }
        };
        let second_pass_counts =
            |offset_of_first: i64| self.pass == Pass::ByLongitude && offset_of_first > 0;

        [
            // The second pass of the hour that repeats at the start.
            Piece {
                from: start,
                to: plain_from,
                offset,
                hours: hours_of(second_pass_counts(before)),
            },
            Piece {
                from: plain_from,
                to: plain_to,
                offset,
                hours: self.hours.all,
            },
            // The first pass of the hour that repeats at the end.
            Piece {
                from: plain_to.max(plain_from),
                to: end,
                offset,
                hours: hours_of(!second_pass_counts(offset)),
            },
            // Fixed hours that were skipped come at the same instant as they would have without the change.
            Piece {
                from: start,
                to: start.saturating_add(skipped_at_start),
                offset: before,
                hours: self.hours.all & !self.hours.hour_by_hour,
            },
        ]
    }

    /// The first time in a piece from an instant on.
    fn first(&self, piece: &Piece, from: i64) -> Option<Hit> {
        let local = self.next_local(local(from.checked_add(piece.offset)?)?, piece.hours)?;
        let second = seconds(local) - piece.offset;
        if second < piece.to {
            Some(Hit { second, local })
        } else {
            None
        }
    }

    /// How many seconds in a row match, from this time to the end of its local hour at most; 0 if it does not match
    /// itself. This lets a schedule skip an excluded span in one step. Both passes of an hour that repeats count.
    pub(crate) fn covers(&self, zone: &TimeZone, hit: Hit) -> i64 {
        let Hit { second, local: at } = hit;
        if !self.matches(at) {
            return 0;
        }
        // Only this second is certain if the calendar does not match every second, or the clocks skipped this local
        // time.
        if self.seconds != ALL_SIXTY || shown(zone, second) != Some(at) {
            return 1;
        }

        let minute = i64::from(at.minute());
        let second_of_minute = i64::from(at.second());
        let span = if self.minutes == ALL_SIXTY {
            HOUR - minute * 60 - second_of_minute
        } else {
            60 - second_of_minute
        };

        // Near a change of the clocks the next second may stand for a local time that was skipped, so only this one is certain.
        let offset = |second| {
            Timestamp::from_second(second)
                .map(|at| zone.to_offset(at))
                .ok()
        };
        let is_changed =
            offset(second - HOUR) != offset(second) || offset(second) != offset(second + span);
        if is_changed { 1 } else { span }
    }

    /// Whether the calendar names this local time.
    pub(crate) fn matches(&self, at: DateTime) -> bool {
        has(self.hours.all, at.hour() as u32)
            && has(self.minutes, at.minute() as u32)
            && has(self.seconds, at.second() as u32)
            && self.has_year(at.year())
            && has(self.months, at.month() as u32)
            && self.has_day(at.date())
    }

    fn has_year(&self, year: i16) -> bool {
        let Some(years) = self.years else { return true };
        u32::try_from(i32::from(year) - YEARS.0)
            .is_ok_and(|at| at < u128::BITS && years >> at & 1 == 1)
    }

    fn has_day(&self, date: Date) -> bool {
        let by_date = has(self.days, date.day() as u32);
        let by_weekday = has(self.weekdays, date.weekday().to_sunday_zero_offset() as u32);
        if self.by_either_day {
            by_date || by_weekday
        } else {
            by_date && by_weekday
        }
    }

    /// The first local time from this one on that matches, with these hours in place of the calendar's.
    pub(crate) fn next_local(&self, from: DateTime, hours: u64) -> Option<DateTime> {
        if hours == 0 || self.minutes == 0 || self.seconds == 0 {
            return None;
        }

        let mut date = from.date();
        let mut clock = (
            from.hour() as u32,
            from.minute() as u32,
            from.second() as u32,
        );

        while i32::from(date.year()) <= YEARS.1 {
            // Jump over years and months that do not match.
            let jump = if !self.has_year(date.year()) {
                Some(first_of_next_year(date)?)
            } else {
                match next_bit(self.months, date.month() as u32) {
                    None => Some(first_of_next_year(date)?),
                    Some(month) if month != date.month() as u32 => {
                        Date::new(date.year(), month as i8, 1).ok()
                    }
                    Some(_) => None,
                }
            };
            if let Some(jump) = jump {
                date = jump;
                clock = MIDNIGHT;
                continue;
            }

            if self.has_day(date)
                && let Some((hour, minute, second)) = self.next_clock(clock, hours)
            {
                return Some(date.at(hour as i8, minute as i8, second as i8, 0));
            }
            date = date.tomorrow().ok()?;
            clock = MIDNIGHT;
        }
        None
    }

    /// The first matching time of day from this one on, with these hours in place of the calendar's. `None` if the day has no more.
    fn next_clock(&self, (hour, minute, second): Clock, hours: u64) -> Option<Clock> {
        if has(hours, hour) {
            // In this minute.
            if has(self.minutes, minute)
                && let Some(second) = next_bit(self.seconds, second)
            {
                return Some((hour, minute, second));
            }

            // In a later minute of this hour.
            if let Some(minute) = next_bit(self.minutes, minute + 1)
                && let Some(second) = next_bit(self.seconds, 0)
            {
                return Some((hour, minute, second));
            }
        }

        // In a later hour.
        Some((
            next_bit(hours, hour + 1)?,
            next_bit(self.minutes, 0)?,
            next_bit(self.seconds, 0)?,
        ))
    }
}

/// The time between two changes of a zone's clocks: its first second, and that of the next change. `before`, `offset` and `after` are the
/// seconds by which clocks are ahead of UTC before the period, in it, and after it.
#[derive(Clone, Copy, Debug)]
struct OffsetPeriod {
    start: i64,
    end: i64,
    before: i64,
    offset: i64,
    after: i64,
}

impl OffsetPeriod {
    /// The period of constant UTC offset that an instant is in, with the offsets before and after it. `None` if the
    /// instant is out of range.
    fn at(zone: &TimeZone, second: i64) -> Option<Self> {
        let at = |second: i64| Timestamp::from_second(second).ok();
        let now = at(second)?;
        let offset = i64::from(zone.to_offset(now).seconds());

        let mut start = i64::MIN;
        let mut before = offset;
        // `preceding` finds only changes strictly before an instant, so begin one second later to include one at
        // `second`.
        if let Some(change) = at(second + 1).and_then(|next| zone.preceding(next).next())
            && let Some(last) = at(change.timestamp().as_second() - 1)
        {
            start = change.timestamp().as_second();
            before = i64::from(zone.to_offset(last).seconds());
        }

        let mut end = i64::MAX;
        let mut after = offset;
        if let Some(change) = zone.following(now).next() {
            end = change.timestamp().as_second();
            after = i64::from(change.offset().seconds());
        }

        Some(Self {
            start,
            end,
            before,
            offset,
            after,
        })
    }
}

/// What clocks of a zone show at an instant.
pub(crate) fn shown(zone: &TimeZone, second: i64) -> Option<DateTime> {
    Timestamp::from_second(second)
        .ok()
        .map(|at| zone.to_datetime(at))
}

/// The local time that is so many seconds after 1970 began there.
fn local(seconds: i64) -> Option<DateTime> {
    Timestamp::from_second(seconds)
        .ok()
        .map(|at| Offset::UTC.to_datetime(at))
}

/// The inverse of [`local`]. All dates up to the end of [`YEARS`] are in range.
fn seconds(local: DateTime) -> i64 {
    Offset::UTC
        .to_timestamp(local)
        .map_or(i64::MAX / 2, Timestamp::as_second)
}

fn first_of_next_year(date: Date) -> Option<Date> {
    Date::new(date.year().checked_add(1)?, 1, 1).ok()
}

/// All values of some ranges. An end before the start counts as the start, and a step below 1 as 1.
fn values(ranges: &[Range]) -> impl Iterator<Item = i32> + '_ {
    ranges.iter().flat_map(|range| {
        let step = usize::try_from(range.step).unwrap_or(1).max(1);
        (range.start..=range.end.max(range.start)).step_by(step)
    })
}

/// The values of some ranges as a bit set. Those outside of 0 to 63 are dropped.
pub(crate) fn bits(ranges: &[Range]) -> u64 {
    values(ranges)
        .filter(|value| (0..64).contains(value))
        .fold(0, |bits, value| bits | 1 << value)
}

/// Whether the bit `at` is set.
fn has(bits: u64, at: u32) -> bool {
    at < u64::BITS && bits >> at & 1 == 1
}

/// The lowest set bit from `at` on.
fn next_bit(bits: u64, at: u32) -> Option<u32> {
    let rest = bits.checked_shr(at)?;
    if rest == 0 {
        None
    } else {
        Some(at + rest.trailing_zeros())
    }
}
