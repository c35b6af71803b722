//! Blocking work on disks that may hang, for the time before the shards serve.

use super::stop::spawn_helper;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

/// Runs each piece of work on a thread of its own, and returns the results in order. The wait ends when no piece has ended
/// for `patience`. A piece that is late has no result, and goes on in the background.
///
/// Work for which no thread can be started runs on the calling thread.
pub fn finish_within<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    patience: Duration,
    work: impl IntoIterator<Item = W>,
) -> Vec<Option<T>> {
    let ((sender, received), mut results) = (channel(), Vec::new());
    for (index, work) in work.into_iter().enumerate() {
        let sender: Sender<(usize, T)> = sender.clone();
        run_apart(Box::new(move || _ = sender.send((index, work()))));
        results.push(None);
    }
    drop(sender);
    while let Ok((index, result)) = received.recv_timeout(patience) {
        results[index] = Some(result);
    }
    results
}

fn run_apart(job: Box<dyn FnOnce() + Send>) {
    let (sender, jobs) = channel::<Box<dyn FnOnce() + Send>>();
    match spawn_helper("disk-work", move || jobs.into_iter().for_each(|job| job())) {
        Ok(()) => _ = sender.send(job),
        Err(_) => job(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_hangs_costs_only_its_own_result() {
        let (_held, never) = channel::<()>();
        let work = [Some(never), None].map(|it| move || it.is_none_or(|it| it.recv().is_ok()));
        assert_eq!(finish_within(Duration::from_secs(1), work), [None, Some(true)]);
    }
}
