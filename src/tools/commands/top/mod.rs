//! `ringlog top`: who uses the brokers, live in the terminal.
//!
//! | file | duty |
//! |---|---|
//! | `view` | turns the activity of the cluster into lines; does no I/O |
//! | `screen` | the terminal: draws lines and reads keys |

mod screen;
mod view;

use crate::pages::{PageFlags, Pages};
use clap::Args;
use ringlog_metrics::activity::{ApiActivity, ClientActivity, ClusterActivity, TopicActivity};
use ringlog_rt::{StopSignals, spawn_helper};
use screen::{Key, Screen};
use serde::Serialize;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use view::{BrokerLoad, Sort, View};

/// How long to wait for a key press before checking for signals and for new data from the broker.
const KEY_TIMEOUT: Duration = Duration::from_millis(100);

/// Maximum number of rows in each list that `--once` prints.
const ONCE_ROWS: usize = 20;

/// The flags of `ringlog top`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("json", |json| json.help("Print one measurement as JSON and exit")))]
pub struct Top {
    #[command(flatten)]
    pub pages: PageFlags,
    /// What to sort the lists by.
    #[arg(long, value_enum, default_value_t = Sort::Bytes)]
    pub sort: Sort,
    /// Seconds between two measurements.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=15))]
    pub interval: u64,
    /// Print one measurement and exit. This is the default if the output isn't a terminal.
    #[arg(long)]
    pub once: bool,
}

/// One measurement, as `--json` prints it.
#[derive(Serialize)]
struct Measurement {
    brokers: Vec<BrokerLoad>,
    clients: Vec<ClientActivity>,
    topics: Vec<TopicActivity>,
    apis: Vec<ApiActivity>,
}

/// Shows who uses the brokers, until the user quits.
///
/// # Errors
/// No broker answers, or the terminal can't be used. The text is for the user.
pub fn run(flags: &Top, pages: Pages) -> Result<(), Vec<String>> {
    let (request, as_json) = (move || pages.activity(), flags.pages.brokers.json);
    let first = request().map_err(|problem| vec![problem])?;
    let view = View::new(flags.sort);
    if as_json || flags.once || !screen::is_usable() || !io::stdout().is_terminal() {
        let text = if as_json { json(&first, flags.sort) } else { view.text(&first, ONCE_ROWS) };
        // It isn't an error if the reader has closed the pipe.
        let _ = io::stdout().write_all(text.as_bytes());
        return Ok(());
    }
    watch(view, first, request, Duration::from_secs(flags.interval)).map_err(|error| vec![error.to_string()])
}

fn json(activity: &ClusterActivity, sort: Sort) -> String {
    let measurement = Measurement {
        brokers: view::brokers(activity),
        clients: view::clients(activity, sort),
        topics: view::topics(activity, sort),
        apis: view::apis(activity),
    };
    crate::report::pretty_json(&measurement)
}

type Answer = Result<ClusterActivity, String>;

/// Starts a thread that requests the activity on demand, so that the keyboard keeps working even if a broker hangs.
fn ask_in_background(
    request: impl Fn() -> Answer + Send + 'static,
) -> io::Result<(Sender<()>, Receiver<Answer>)> {
    let (ask, asked) = channel();
    let (answer, answers) = channel();
    spawn_helper("activity", move || while asked.recv().is_ok() && answer.send(request()).is_ok() {})?;
    Ok((ask, answers))
}

fn watch(
    mut view: View,
    mut activity: ClusterActivity,
    request: impl Fn() -> Answer + Send + 'static,
    interval: Duration,
) -> io::Result<()> {
    let (ask, answers) = ask_in_background(request)?;
    let signals = StopSignals::block();
    let mut screen = Screen::open()?;
    let (mut waited, mut is_asked, mut is_changed) = (Duration::ZERO, false, true);
    loop {
        if is_changed {
            let (width, height) = screen.size()?;
            screen.draw(&view.frame(&activity, width, height))?;
        }
        let key = screen.key(KEY_TIMEOUT)?;
        // A key press ends the wait early, which delays the next measurement a little.
        waited += if key.is_none() { KEY_TIMEOUT } else { Duration::ZERO };
        if key == Some(Key::Quit) || signals.wait(Duration::ZERO) {
            return Ok(());
        }
        is_changed = key.is_some_and(|key| view.press(key));
        if let Ok(answer) = answers.try_recv() {
            (is_asked, is_changed) = (false, true);
            match answer {
                Ok(new) => (activity, view.problem) = (new, None),
                Err(problem) => view.problem = Some(problem),
            }
        }
        if waited >= interval && !is_asked && !view.is_paused() {
            (waited, is_asked) = (Duration::ZERO, ask.send(()).is_ok());
        }
    }
}
