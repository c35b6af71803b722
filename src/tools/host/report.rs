//! Formats findings as text and as JSON.

use super::judge::{Finding, Level};
use serde::Serialize;
use std::fmt::Write;

/// The worst level of all findings.
#[must_use]
pub fn worst(findings: &[Finding]) -> Level {
    findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Ok)
}

/// Formats the findings as text: a line per subject with its advice and commands below, and a summary.
#[must_use]
pub fn to_text(findings: &[Finding]) -> String {
    let width = findings.iter().map(|finding| finding.subject.len()).max().unwrap_or(0);
    let mut out = String::new();
    for Finding { subject, level, found, advice, remedy } in findings {
        let level = match level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Error => "ERROR",
        };
        let _ = writeln!(out, "{level:<8} {subject:<width$}  {found}");
        if !advice.is_empty() {
            let _ = writeln!(out, "{:9}{advice}", "");
        }
        for (label, commands) in
            [("As root:", &remedy.commands), ("To make it last:", &remedy.lasting_commands)]
        {
            for command in commands {
                let _ = writeln!(out, "{:9}{label:<18}{command}", "");
            }
        }
    }
    let warnings = findings.iter().filter(|finding| finding.level == Level::Warning).count();
    out.push_str(&match worst(findings) {
        Level::Ok => "A broker will start and run well here.\n".to_owned(),
        Level::Warning => format!("A broker will start here. Warnings: {warnings}.\n"),
        Level::Error => "A broker won't start here.\n".to_owned(),
    });
    out
}

/// Formats the findings as JSON.
#[must_use]
pub fn to_json(findings: &[Finding]) -> String {
    #[derive(Serialize)]
    struct Report<'a> {
        level: Level,
        findings: &'a [Finding],
    }
    let report = Report { level: worst(findings), findings };
    serde_json::to_string_pretty(&report).expect("text and names are always valid JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(level: Level) -> Vec<Finding> {
        let finding = |subject, level, found: &str, advice: &str| Finding {
            subject,
            level,
            found: found.to_owned(),
            advice: advice.to_owned(),
            remedy: if advice.is_empty() { Default::default() } else { crate::remedy::swappiness() },
        };
        vec![finding("kernel", Level::Ok, "Linux", ""), finding("swap", level, "1 GiB", "Change it.")]
    }

    #[test]
    fn people_read_a_table_with_advice() {
        assert_eq!(
            to_text(&findings(Level::Warning)),
            "ok       kernel  Linux\nwarning  swap    1 GiB\n         Change it.\n         \
             As root:          sysctl -w vm.swappiness=1\n         \
             To make it last:  echo 'vm.swappiness = 1' >> /etc/sysctl.d/90-ringlog.conf\n\
             A broker will start here. Warnings: 1.\n"
        );
        assert!(to_text(&findings(Level::Error)).ends_with("A broker won't start here.\n"));
    }

    #[test]
    fn programs_read_json() {
        let value: serde_json::Value = serde_json::from_str(&to_json(&findings(Level::Error))).unwrap();
        assert_eq!((&value["level"], &value["findings"][1]["subject"]), (&"error".into(), &"swap".into()));
        assert_eq!(value["findings"][1]["commands"][0], "sysctl -w vm.swappiness=1");
    }
}
