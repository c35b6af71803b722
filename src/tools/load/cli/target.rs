//! Finds a job's cluster and client settings as the commands of `ringlog` do: in flags, variables, contexts and properties.

use super::Failure;
use ringlog_client::read_properties;
use ringlog_commands::BrokerFlags;
use ringlog_generator::job::{Job, Load, Phase, client_settings};

/// Completes the settings of each phase, and reads the files that they name.
pub(super) fn resolve(mut job: Job) -> Result<Job, Failure> {
    for phase in &mut job.phases {
        for note in resolve_phase(phase)? {
            if !job.notes.contains(&note) {
                job.notes.push(note);
            }
        }
    }
    Ok(job)
}

/// Returns a note for each property that has no effect.
fn resolve_phase(phase: &mut Phase) -> Result<Vec<String>, Failure> {
    let settings = &mut phase.settings;
    let given =
        |key| Some(settings.value(key).trim().to_owned()).filter(|it| settings.is_set(key) && !it.is_empty());
    let mut flags = BrokerFlags::default();
    (flags.context, flags.command_config) = (given("context"), given("command-config"));
    flags.bootstrap = given("bootstrap").map_or(Vec::new(), |_| phase.load.bootstrap.clone());
    let target = flags.target().map_err(|why| Failure::run(&why))?;
    settings.set("bootstrap", &target.bootstrap.join(","), "the context");
    let (mut notes, mut security) = (Vec::new(), phase.load.security.clone());
    if let Some(path) = &target.command_config {
        let (values, unused) = client_settings(&read_properties(path).map_err(|why| Failure::run(&why))?);
        for (key, value) in values {
            if !settings.is_set(key) {
                settings.set(key, &value, path);
            }
        }
        notes.extend(unused.iter().map(|name| format!("{path}: {name} has no effect")));
    }
    // A driver file's own settings apply unless others were given.
    if target.security.tls.is_some() || target.security.login.is_some() {
        security = target.security;
    }
    phase.load = Load { security, ..Load::parse(settings).map_err(|problems| Failure::usage(&problems))? };
    Ok(notes)
}
