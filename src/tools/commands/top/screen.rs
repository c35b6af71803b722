//! Draws on the terminal and reads key presses.

use super::view::Line;
use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use crossterm::style::{Attribute, Print, SetAttribute};
use crossterm::terminal::{self, EnterAlternateScreen, LeaveAlternateScreen};
use crossterm::{execute, queue};
use std::io::{self, Write as _};
use std::time::Duration;

/// A command that the user gives by a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Letter(char),
    /// The terminal was resized.
    Resized,
}

/// Whether the terminal reports a size. Some tools and editors provide a terminal in which text can't be positioned.
pub(super) fn is_usable() -> bool {
    terminal::size().is_ok_and(|(width, height)| width > 0 && height > 0)
}

/// The alternate screen of the terminal. Dropping this value restores the previous content.
pub(super) struct Screen(());

fn restore() {
    let _ = execute!(io::stdout(), Show, LeaveAlternateScreen);
    let _ = terminal::disable_raw_mode();
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        // Restore the terminal in a panic hook, because a panic may abort the process without running `Drop`.
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore();
            report(panic);
        }));
        terminal::enable_raw_mode()?;
        let screen = Screen(());
        execute!(io::stdout(), EnterAlternateScreen, Hide)?;
        Ok(screen)
    }

    /// Width and height in characters.
    pub(super) fn size(&self) -> io::Result<(usize, usize)> {
        terminal::size().map(|(width, height)| (width.into(), height.into()))
    }

    /// Draws lines that fill the whole screen.
    pub(super) fn draw(&mut self, lines: &[Line]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        for (line, row) in lines.iter().zip(0..) {
            queue!(out, MoveTo(0, row))?;
            if line.is_heading {
                queue!(out, SetAttribute(Attribute::Reverse))?;
            }
            queue!(out, Print(&line.text), SetAttribute(Attribute::Reset))?;
        }
        out.flush()
    }

    /// Waits at most this long for a key.
    pub(super) fn key(&mut self, timeout: Duration) -> io::Result<Option<Key>> {
        if !event::poll(timeout)? {
            return Ok(None);
        }
        Ok(match event::read()? {
            Event::Resize(..) => Some(Key::Resized),
            Event::Key(key) if key.kind == KeyEventKind::Press => match key.code {
                KeyCode::Esc | KeyCode::Char('q') => Some(Key::Quit),
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => Some(Key::Quit),
                KeyCode::Char(letter) => Some(Key::Letter(letter)),
                _ => None,
            },
            _ => None,
        })
    }
}
