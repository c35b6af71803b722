//! `ringlog iotune`: measures the disk of a data directory, and leaves the result there for the broker.
#![expect(clippy::disallowed_methods, reason = "this command runs no shard of a broker")]

use super::disk_speed::{DiskSpeed, FILE_NAME, derive_settings};
use super::measure::{Effort, measure};
use crate::args::ConfigFlags;
use crate::logging::time_text;
use crate::{memory, sources};
use futures_lite::future::or;
use ringlog_conf::{BrokerConf, ConfigLayers};
use ringlog_node::refuse_kafka;
use ringlog_rt::{DirLock, RtConf, RtMesh, RtWorld, disk_space, print_line, run, write_private_file};
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

/// The default file size and duration. The whole measurement then takes about 20 seconds.
pub(super) const EFFORT: Effort = Effort { file_bytes: 1 << 30, time: Duration::from_millis(1400) };

/// With a smaller test file, the disk's cache would be measured instead of the disk.
const FILE_BYTES_MIN: u64 = 64 << 20;

/// Runs the command.
///
/// # Errors
/// Messages for the operator.
pub(crate) fn iotune(flags: &ConfigFlags) -> Result<(), Vec<String>> {
    let conf = BrokerConf::check(sources::layers(flags), memory::default_bytes())?;
    let speed = measure_and_store(&conf, EFFORT).map_err(|problem| vec![problem])?;
    let mut layers = sources::layers(flags);
    derive_settings(&mut layers).map_err(|problem| vec![problem])?;
    print_line(&format!("{}\n{}", speed.to_text(), settings_text(&speed, &layers)));
    Ok(())
}

/// Describes the settings that a broker derives from the measurement.
fn settings_text(speed: &DiskSpeed, layers: &ConfigLayers) -> String {
    let mut out = "From its next start on, the broker uses:\n".to_owned();
    for (name, _) in speed.settings(1) {
        let (value, source) = layers.value(name);
        let _ = writeln!(out, "{name} = {value}  ({source})");
    }
    out
}

/// Measures the disk of a log directory. No broker can use the directory until the lock is dropped.
pub(super) fn measure_dir(
    conf: &BrokerConf,
    dir: &Path,
    effort: Effort,
) -> Result<(DiskSpeed, DirLock), String> {
    let at = |why: String| format!("data directory {}: {why}", dir.display());
    refuse_kafka(dir)?;
    if !dir.is_dir() {
        return Err(
            at("doesn't exist; create it for the broker's user, or start the broker once".to_owned()),
        );
    }
    let lock = DirLock::acquire(dir).map_err(|why| format!("{why}; stop it first, both would be slow"))?;
    let (_, usable) = disk_space(dir).map_err(|error| at(error.to_string()))?;
    let effort = Effort { file_bytes: effort.file_bytes.min(usable / 4), ..effort };
    if effort.file_bytes < FILE_BYTES_MIN {
        return Err(at(format!("a measurement needs {} MiB of free space", (4 * FILE_BYTES_MIN) >> 20)));
    }
    let (seconds, size) = (effort.total().as_secs(), effort.file_bytes >> 20);
    eprintln!("measuring for up to {seconds} seconds, in a temporary file of {size} MiB");
    let speed = run_measurement(conf, dir, effort)?;
    speed.check().map_err(|why| format!("nothing was stored: {why}; is the disk busy?"))?;
    Ok((speed, lock))
}

fn measure_and_store(conf: &BrokerConf, effort: Effort) -> Result<DiskSpeed, String> {
    let dir = Path::new(&conf.data_dir);
    let ((speed, _lock), path) = (measure_dir(conf, dir, effort)?, dir.join(FILE_NAME));
    // A killed run may have left its temporary file behind.
    let _ = std::fs::remove_file(path.with_extension("unfinished"));
    let stored = write_private_file(&path, speed.to_toml()?.as_bytes());
    stored.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(speed)
}

fn run_measurement(conf: &BrokerConf, dir: &Path, effort: Effort) -> Result<DiskSpeed, String> {
    // Drop the fractional seconds.
    let date = time_text().split('.').next().map(|seconds| format!("{}Z", seconds.trim_end_matches('Z')));
    let empty = DiskSpeed::new(&date.unwrap_or_default())?;
    let mut rt = RtConf::new(1, dir);
    (rt.backend, rt.spin, rt.signals) = (Some(conf.io_backend), conf.spin, true);
    let main = move |_, world: RtWorld, _: RtMesh<()>| {
        let empty = empty.clone();
        async move {
            let measured =
                async { measure(&world.shared(), effort, empty).await.map_err(|error| error.to_string()) };
            let stopped = async {
                world.stopping().await;
                Err("stopped; nothing was stored".to_owned())
            };
            or(measured, stopped).await
        }
    };
    let mut ends = run(&rt, main).map_err(|error| error.to_string())?;
    ends.pop().unwrap_or_else(|| Err("the measurement didn't run".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::Order;
    use ringlog_conf::ValueSource;

    #[test]
    fn a_disk_is_measured_and_nothing_else_is_left() {
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target");
        let dir = target.join(format!("iotune-test-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        let mut layers = ConfigLayers::default();
        layers.set("data.dir", dir.to_str().unwrap(), ValueSource::Flag("--data-dir".into()));
        let conf = BrokerConf::check(layers.clone(), 1 << 30).unwrap();
        let measure_for = |millis| {
            measure_and_store(
                &conf,
                Effort { file_bytes: FILE_BYTES_MIN, time: Duration::from_millis(millis) },
            )
        };
        assert!(measure_for(10).unwrap_err().contains("doesn't exist"));
        std::fs::create_dir_all(&dir).unwrap();
        let lock = DirLock::acquire(&dir).unwrap();
        assert!(measure_for(10).unwrap_err().contains("another broker uses it; stop it"));
        drop(lock);
        let unless_busy = |millis| {
            Some(measure_for(millis)).filter(|it| !it.as_ref().is_err_and(|why| why.ends_with("disk busy?")))
        };
        // A time limit of 0 simulates a thread that is paused until the limit has passed.
        unless_busy(0).transpose().unwrap();
        let speed = [10, 100, 1000, 10_000].into_iter().find_map(unless_busy).expect("it isn't always busy");
        let speed = speed.unwrap();
        assert_eq!((speed.writes.len(), speed.reads.len()), (3, 5));
        let mut names: Vec<_> =
            std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.order();
        assert_eq!(names, [FILE_NAME, "lock"]);
        assert_eq!(derive_settings(&mut layers).map(|derived| derived.len()), Ok(2));
        assert!(settings_text(&speed, &layers).contains("(measured, see "));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
