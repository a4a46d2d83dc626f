//! The log: one line per record on standard error, with a timestamp and a level.
//!
//! The Raft and renewal threads log too, and must not stall if nobody reads standard error. Records
//! therefore go through a bounded queue to a writer thread. If the queue is full, new records are
//! dropped and counted.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use tenure::base::escape::printable;
use tenure::base::log_level::record_level;
use tenure::base::text::excerpt;
use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::prelude::*;

use crate::error::{Error, Result};
use crate::settings::variable;

/// Maximum number of records that wait for the writer thread.
const QUEUE_MAX: usize = 4096;
/// How long an exiting process waits for the remaining records to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The queue and its writer thread are created only when the first record is logged, so that a
/// command can fork before any thread exists.
static QUEUE: OnceLock<SyncSender<Entry>> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);

#[derive(clap::Args)]
pub struct LogOptions {
    /// Least severe level to log [default: info for servers, else warn] [env: TENURE_LOG_LEVEL]
    #[arg(long, global = true, value_name = "LEVEL", ignore_case = true)]
    log_level: Option<Level>,
    /// Format of log lines [default: text] [env: TENURE_LOG_FORMAT]
    #[arg(long, global = true, value_name = "FORMAT", ignore_case = true)]
    log_format: Option<Format>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Level {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Text,
    Json,
}

enum Entry {
    Line(String),
    /// Dropping the sender reports that all earlier lines have been written.
    Flush(Sender<()>),
}

/// Sends the records of the library and of the command to standard error.
pub fn install(options: &LogOptions, is_server: bool) -> Result<()> {
    let default = if is_server { Level::Info } else { Level::Warn };
    let level = match flag_or_variable(options.log_level, "TENURE_LOG_LEVEL")?.unwrap_or(default) {
        Level::Error => LevelFilter::ERROR,
        Level::Warn => LevelFilter::WARN,
        Level::Info => LevelFilter::INFO,
        Level::Debug => LevelFilter::DEBUG,
        Level::Trace => LevelFilter::TRACE,
    };
    let layer = tracing_subscriber::fmt::layer().with_ansi(false);
    let layer = match flag_or_variable(options.log_format, "TENURE_LOG_FORMAT")? {
        None | Some(Format::Text) => layer.with_writer(|| QueueWriter(Format::Text)).boxed(),
        Some(Format::Json) => {
            layer.json().flatten_event(true).with_writer(|| QueueWriter(Format::Json)).boxed()
        }
    };
    let filter = filter_fn(move |record| is_enabled(record, level)).with_max_level_hint(level);
    tracing::subscriber::set_global_default(
        tracing_subscriber::registry().with(layer).with(filter),
    )
    .map_err(|error| Error::failed("log", format!("cannot set up the log: {error}")))?;
    std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    Ok(())
}

/// Returns whether [`install`] has succeeded.
pub fn is_installed() -> bool {
    LevelFilter::current() != LevelFilter::OFF
}

/// Waits briefly for the queued records to be written.
pub fn flush() {
    let (done, written) = mpsc::channel();
    if QUEUE.get().is_some_and(|queue| queue.try_send(Entry::Flush(done)).is_ok()) {
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn flag_or_variable<T: ValueEnum>(flag: Option<T>, name: &str) -> Result<Option<T>> {
    if flag.is_some() {
        return Ok(flag);
    }
    let parse = |text: String| {
        T::from_str(&text, true).map_err(|_| {
            let values = T::value_variants().iter().filter_map(T::to_possible_value);
            let values: Vec<_> = values.map(|value| value.get_name().to_owned()).collect();
            Error::usage(format!(
                "{name}: {text:?} is not one of {}",
                values.join(", "),
                text = excerpt(&text)
            ))
        })
    };
    variable(name)?.map(parse).transpose()
}

fn is_enabled(record: &Metadata<'_>, threshold: LevelFilter) -> bool {
    // The library demotes some harmless records, such as openraft's errors about ordinary
    // elections. The formatter would still print their original level, which would alarm the
    // operator. Demoted records are therefore logged only at the debug and trace levels.
    let level = record_level(record);
    let is_demoted = level != *record.level();
    record.is_event() && level <= threshold && (!is_demoted || threshold >= LevelFilter::DEBUG)
}

/// Queues each write as one line. The formatter writes a whole record at a time.
struct QueueWriter(Format);

impl Write for QueueWriter {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        let line = match self.0 {
            Format::Text => printable(text.trim_end()) + "\n",
            Format::Json => text.into_owned(),
        };
        if QUEUE.get_or_init(start_writer).try_send(Entry::Line(line)).is_err() {
            DROPPED.fetch_add(1, Relaxed);
        }
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn start_writer() -> SyncSender<Entry> {
    let (queue, entries) = mpsc::sync_channel(QUEUE_MAX);
    // The writer has its own descriptor, so that it does not block while holding std's lock on
    // standard error. If the writer cannot start, the queue is closed and all records are dropped.
    let _ = io::stderr().as_fd().try_clone_to_owned().and_then(|stderr| {
        let thread = thread::Builder::new().name("tenure-log".to_owned());
        thread.spawn(move || write_entries(&entries, stderr.into()))
    });
    queue
}

fn write_entries(entries: &Receiver<Entry>, mut stderr: File) {
    loop {
        // Report dropped records only once the queue is empty, or the report could be dropped too.
        let entry = entries.try_recv().or_else(|_| {
            if let count @ 1.. = DROPPED.swap(0, Relaxed) {
                tracing::warn!(count, "dropped log records: standard error was blocked");
            }
            entries.recv()
        });
        match entry {
            Ok(Entry::Line(line)) => _ = stderr.write_all(line.as_bytes()),
            Ok(Entry::Flush(done)) => drop(done),
            Err(mpsc::RecvError) => return,
        }
    }
}
