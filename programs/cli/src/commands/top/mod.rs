//! `tenure top`: a live view of the cluster in a terminal. It shows the same status as the HTTP
//! endpoint `/status`.

mod screen;
mod tables;

use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tenure::base::process;
use tenure::node::Node;
use tenure::status::view::StatusView;

use self::screen::Screen;
use self::tables::View;
use super::status::escape_names;
use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::signals;

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between frames. It is also the maximum delay before a signal is noticed.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub struct Args {
    /// Print one frame as plain text and exit
    #[arg(long)]
    once: bool,
    /// Initial view [default: groups if there are any, otherwise gates]
    #[arg(long, value_enum)]
    view: Option<View>,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    if args.once || out.is_json() {
        let status = read_status(&client);
        out.lines(&status, screen::plain_frame(&status, args.view))?;
    } else if io::stdin().is_terminal() && io::stdout().is_terminal() {
        follow(&client, Screen::new(args.view))?;
    } else {
        return Err(Error::usage("cannot show a live view without a terminal; use --once"));
    }
    Ok(Exit::SUCCESS)
}

fn read_status(node: &Node) -> StatusView {
    escape_names(tenure::status::view(node, true))
}

/// Polls the status on a thread, so that an unreachable cluster does not block key presses. The
/// thread exits after the receiver is dropped.
fn poll_status(node: Node) -> Result<Receiver<StatusView>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    process::spawn("tenure-top", move || {
        thread::sleep(POLL_INTERVAL);
        while sender.send(read_status(&node)).is_ok() {
            thread::sleep(POLL_INTERVAL);
        }
    })?;
    Ok(receiver)
}

/// Refreshes the screen until the user quits or a signal arrives.
fn follow(node: &Node, mut screen: Screen) -> Result<()> {
    let failed = |error: io::Error| Error::io("use the terminal", &error);
    let (mut status, mut updated_at) = (read_status(node), Instant::now());
    let updates = poll_status(node.clone())?;
    let mut terminal = FullScreen(ratatui::try_init().map_err(failed)?);
    loop {
        signals::check()?;
        if let Ok(update) = updates.try_recv() {
            (status, updated_at) = (update, Instant::now());
        }
        let age = updated_at.elapsed();
        terminal.0.draw(|frame| screen.draw(frame, &status, age)).map_err(failed)?;
        if event::poll(FRAME_INTERVAL).map_err(failed)?
            && let Event::Key(key) = event::read().map_err(failed)?
            && screen.press(key) == ControlFlow::Break(())
        {
            return Ok(());
        }
    }
}

/// A terminal in raw mode on its alternate screen. Dropping this value restores the terminal.
struct FullScreen(DefaultTerminal);

impl Drop for FullScreen {
    fn drop(&mut self) {
        // This fails if the terminal has hung up, in which case there is nothing to restore.
        let _ = ratatui::try_restore();
    }
}
