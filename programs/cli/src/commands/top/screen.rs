//! The screen layout of `tenure top`, and the state that key presses change.

use std::env;
use std::ops::ControlFlow;
use std::time::Duration;

use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{List, ListState};
use tenure::base::escape::printable;
use tenure::status::alerts::AlertLevel;
use tenure::status::format_duration;
use tenure::status::view::{LockRow, StatusView};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::tables::{Table, View, shape};
use crate::commands::group::status::problem_lines;
use crate::name::Name;
use crate::output::align;

const KEY_HELP: &str =
    "grou[p]s [r]eplicas [g]ates [l]ocks [s]chedules [m]embers  / find  ↑↓ ⏎  q quit";

/// Maximum width of a column other than the last, so that a long name does not displace the others.
const COLUMN_MAX: usize = 28;

/// A status that is older than this is marked as stale.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// The alerts whose command can lose writes, and must not be shown without its explanation.
const LOSSY_FIXES: [&str; 3] =
    ["group_no_primary", "group_primary_failing", "group_below_min_in_sync"];

const STYLES: [(AlertLevel, Style); 4] = [
    (AlertLevel::Ok, Style::new().green()),
    (AlertLevel::Info, Style::new().dim()),
    (AlertLevel::Warning, Style::new().yellow()),
    (AlertLevel::Critical, Style::new().red()),
];

/// Returns a whole frame, without the parts that need a keyboard.
pub fn plain_frame(status: &StatusView, view: Option<View>) -> Vec<String> {
    let view = view.unwrap_or(View::default_for(status));
    let table = Table::new(view, status, Duration::ZERO);
    let mut lines = banner(status, Duration::ZERO);
    lines.push(String::new());
    lines.extend(table_lines(&table));
    lines.extend(note(&table));
    if view == View::Groups {
        lines.extend(table.rows.iter().flat_map(|row| problems(status, &row[0])));
    }
    lines
}

pub struct Screen {
    /// `None` until the user or a complete status has decided it.
    view: Option<View>,
    filter: String,
    is_typing: bool,
    selection: ListState,
    /// Whether to show the wait queue of the selected lock.
    shows_queue: bool,
    has_colour: bool,
}

impl Screen {
    pub fn new(view: Option<View>) -> Screen {
        let no_colour = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Screen {
            view,
            filter: String::new(),
            is_typing: false,
            selection: ListState::default(),
            shows_queue: false,
            has_colour: !no_colour && env::var_os("TERM").is_none_or(|term| term != "dumb"),
        }
    }

    /// Handles a key press. Returns `Break` if the user quits.
    pub fn press(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            // In raw mode, the terminal does not turn Ctrl-C into SIGINT.
            KeyCode::Char('c') if is_control => return ControlFlow::Break(()),
            _ if is_control => {}
            KeyCode::Enter | KeyCode::Esc if self.is_typing => self.is_typing = false,
            KeyCode::Backspace if self.is_typing => _ = self.filter.pop(),
            KeyCode::Char(c) if self.is_typing => self.filter.push(c),
            KeyCode::Char('q') => return ControlFlow::Break(()),
            KeyCode::Char('p') => self.show(View::Groups),
            KeyCode::Char('g') => self.show(View::Gates),
            KeyCode::Char('r') => self.show(View::Replicas),
            KeyCode::Char('l') => self.show(View::Locks),
            KeyCode::Char('s') => self.show(View::Schedules),
            KeyCode::Char('m') => self.show(View::Members),
            KeyCode::Char('/') => (self.is_typing, self.filter) = (true, String::new()),
            KeyCode::Up => self.selection.select_previous(),
            KeyCode::Down => self.selection.select_next(),
            KeyCode::Enter => self.shows_queue = !self.shows_queue,
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn show(&mut self, view: View) {
        (self.view, self.selection, self.shows_queue) = (Some(view), ListState::default(), false);
    }

    /// Draws a status that was received `age` ago.
    pub fn draw(&mut self, frame: &mut Frame<'_>, status: &StatusView, age: Duration) {
        let view = self.view.unwrap_or(View::default_for(status));
        if status.groups.is_some() {
            self.view = Some(view);
        }
        let table = self.filtered(Table::new(view, status, age));
        let selected = self.selection.selected().unwrap_or(0);
        self.selection.select(table.rows.len().checked_sub(1).map(|last| selected.min(last)));

        // The alerts and the queue each get at most a third of the screen.
        let third = usize::from(frame.area().height / 3).max(1);
        let (mut above, mut rows) = (banner(status, age), table_lines(&table));
        above.truncate(third);
        above.extend([String::new(), rows.remove(0)]);
        let mut below = Vec::from_iter(note(&table));
        below.extend(self.expanded_lock(status, &table).into_iter().flat_map(queue).take(third));
        if view == View::Groups
            && let Some(row) = self.selection.selected().and_then(|at| table.rows.get(at))
        {
            let width = frame.area().width.into();
            below.extend(problems(status, &row[0]).iter().flat_map(|line| wrapped(line, width)));
        }

        let height = |lines: &[String]| u16::try_from(lines.len()).unwrap_or(u16::MAX);
        let [body, footer] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        let [top, middle, bottom] = Layout::vertical([
            Constraint::Length(height(&above)),
            Constraint::Length(
                height(&rows).min(body.height.saturating_sub(height(&above) + height(&below))),
            ),
            Constraint::Fill(1),
        ])
        .areas(body);
        let list = List::new(self.styled(&rows, middle)).highlight_style(Style::new().reversed());
        frame.render_stateful_widget(list, middle, &mut self.selection);
        for (lines, area) in [(above, top), (below, bottom), (vec![self.footer()], footer)] {
            frame.render_widget(Text::from(self.styled(&lines, area)), area);
        }
    }

    fn filtered(&self, mut table: Table) -> Table {
        let filter = self.filter.to_lowercase();
        table.rows.retain(|row| row.join(" ").to_lowercase().contains(&filter));
        table
    }

    /// Returns the lock whose wait queue is shown.
    fn expanded_lock<'a>(&self, status: &'a StatusView, table: &Table) -> Option<&'a LockRow> {
        let is_shown = self.view == Some(View::Locks) && self.shows_queue;
        let key = table.rows.get(self.selection.selected().filter(|_| is_shown)?)?.first()?;
        status.locks.iter().find(|lock| lock.key == *key)
    }

    fn footer(&self) -> String {
        if self.is_typing || !self.filter.is_empty() {
            format!("/{}", self.filter)
        } else {
            KEY_HELP.to_owned()
        }
    }

    /// Clips each line to `area`, and colours the symbols of alert levels.
    fn styled(&self, lines: &[String], area: Rect) -> Vec<Line<'static>> {
        let span = |c: char| {
            let style = STYLES.iter().find(|(level, _)| self.has_colour && shape(*level) == c);
            Span::styled(c.to_string(), style.map_or(Style::new(), |(_, style)| *style))
        };
        let clip = |line: &String| clipped(printable(line), area.width.into());
        lines.iter().map(|line| clip(line).chars().map(span).collect()).collect()
    }
}

/// Returns the health summary and one line for each alert.
fn banner(status: &StatusView, age: Duration) -> Vec<String> {
    let health = &status.health;
    let mut headline =
        format!("{}  {} {}", status.cluster_id, shape(health.level), health.headline);
    if age > STALE_AFTER {
        headline += &format!("  (no response for {})", format_duration(age));
    }
    let alerts = status.alerts.iter().filter(|alert| alert.caused_by.is_none());
    let alerts = alerts.map(|alert| match &alert.fix {
        Some(fix) if !LOSSY_FIXES.contains(&alert.id) => {
            format!("  {} {}: {fix}", shape(alert.level), alert.title)
        }
        _ => format!("  {} {}", shape(alert.level), alert.title),
    });
    [headline].into_iter().chain(alerts).collect()
}

/// Returns the heading, followed by the rows.
fn table_lines(table: &Table) -> Vec<String> {
    let heading = table.columns.iter().map(|column| (*column).to_owned()).collect();
    let cell = |(at, text): (usize, &String)| {
        let text = printable(text);
        if at + 1 == table.columns.len() { text } else { abbreviated(text) }
    };
    let rows = table.rows.iter().map(|row| row.iter().enumerate().map(cell).collect());
    align(&[heading].into_iter().chain(rows).collect::<Vec<_>>())
}

/// Explains an empty or incomplete table.
fn note(table: &Table) -> Option<String> {
    match (table.is_complete, table.rows.is_empty()) {
        (false, true) => Some(format!("unknown: the {} cannot be read", table.subject)),
        (false, false) => Some(format!("unknown: other {} cannot be read", table.subject)),
        (true, true) => Some(format!("no {}", table.subject)),
        (true, false) => None,
    }
}

/// Returns the problems of the group whose escaped name is `name`, under a heading.
fn problems(status: &StatusView, name: &str) -> Vec<String> {
    let mut unhealthy = status.known_groups().filter(|group| !group.problems.is_empty());
    let Some(group) = unhealthy.find(|group| Name::new(&group.name).to_string() == name) else {
        return Vec::new();
    };
    [vec![String::new(), format!("group {name}:")], problem_lines(group)].concat()
}

/// Breaks a line between words, because clipping would hide what a command loses.
fn wrapped(line: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in line.split_inclusive(' ') {
        match lines.last_mut() {
            Some(last) if last.width() + word.width() <= width => last.push_str(word),
            _ => lines.push(format!("    {word}")),
        }
    }
    lines
}

/// Shortens a cell in the middle, because generated names often differ only at the end.
fn abbreviated(text: String) -> String {
    if text.width() <= COLUMN_MAX {
        return text;
    }
    let tail_at = text.char_indices().nth_back(COLUMN_MAX / 3).map_or(0, |(at, _)| at);
    let (head, tail) = text.split_at(tail_at);
    clipped(head.to_owned(), COLUMN_MAX.saturating_sub(tail.width())) + tail
}

fn queue(lock: &LockRow) -> Vec<String> {
    let mut lines = vec![String::new(), format!("waiters for {}:", lock.key)];
    for (waiter, number) in lock.waiters.iter().zip(1..) {
        lines.push(format!("  {number}. {}  {}", waiter.name, format_duration(waiter.waited)));
    }
    if lock.waiters.is_empty() {
        lines.push("  none".to_owned());
    }
    lines
}

/// Shortens a line to `width` columns. A shortened line ends with an ellipsis, so that the user
/// does not copy an incomplete name or command.
fn clipped(line: String, width: usize) -> String {
    if line.width() <= width {
        return line;
    }
    let mut used = 0;
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used < width
    };
    line.chars().take_while(fits).chain(['…']).collect()
}
