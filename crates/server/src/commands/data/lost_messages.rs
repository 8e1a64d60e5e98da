//! The part of `data check` that compares workflows with each other, and reports lost messages.

use std::collections::BTreeMap;
use std::path::Path;

use mainstay_shard::{LocalReplicas, LostMessage, Shard, Undecided, find_lost_messages};

use super::findings::{Findings, Severity, number, quoted};
use super::repair_file::{Finding, RepairFileError, Risk, Writer};
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::output::Progress;

/// Lost messages that are printed. The others are counted, and the file has them all.
const PRINTED_MAX: u64 = 100;
/// The file in the advice, if the operator has named none.
const EXAMPLE_FILE: &str = "lost.jsonl";
/// The advice for losses without a repair.
const TOO_LATE: &str =
    "it is too late to repair these remarks: see whether the results of their workflows are right";

/// Searches `shards` for lost messages between workflows, such as the result of a child that never reached its parent.
/// They are added to `findings`, and written to `file` if one is given.
pub fn check(
    directory: &OfflineDirectory,
    rows: &Rows,
    shards: &BTreeMap<u32, Shard>,
    file: Option<&Path>,
    findings: &mut Findings,
) -> Result<(), RepairFileError> {
    let writer = file.map(Writer::create).transpose()?;
    let mut report = Report {
        directory: &directory.path,
        file,
        rows,
        findings,
        writer,
        write_error: None,
        count: 0,
        worst_unprinted: None,
    };

    // Only on a single node can no replica lag behind another. In a cluster some cases may stay undecided.
    let replicas = LocalReplicas {
        shards,
        placement: &rows.placement,
        are_consistent: directory.is_single(),
    };
    let mut progress = Progress::new();
    let searched = find_lost_messages(
        &replicas,
        &mut |rows| progress.tell(|| format!("{} rows compared", number(rows))),
        &mut |lost| report.add(lost),
    );

    match searched {
        Ok(undecided) => report.summarize(undecided),
        Err(error) => report.findings.add(
            Severity::Damage,
            format!("the search for lost messages has stopped: {error}"),
            "check the disk, and check again after the other repairs",
        ),
    }
    report.finish()
}

/// Passes lost messages on to the findings and to the file.
struct Report<'a> {
    directory: &'a Path,
    file: Option<&'a Path>,
    rows: &'a Rows,
    findings: &'a mut Findings,
    writer: Option<Writer>,
    /// The first failure to write the file. The search goes on, and `finish` returns it.
    write_error: Option<RepairFileError>,
    count: u64,
    /// The worst severity among the messages beyond [`PRINTED_MAX`].
    worst_unprinted: Option<Severity>,
}

impl Report<'_> {
    /// Records a lost message: in the repair file if there is one, and among the findings up to [`PRINTED_MAX`]. Of the
    /// rest only the number and the worst severity are kept.
    fn add(&mut self, lost: LostMessage) {
        let finding = Finding::new(self.rows.name_of(&lost.namespace_id), lost);
        if let Some(writer) = &mut self.writer
            && self.write_error.is_none()
        {
            self.write_error = writer.add(&finding).err();
        }

        // A message that cannot be repaired is only a remark. Otherwise every check would report damage until the
        // retention ends.
        let (severity, next) = match &finding.repair {
            Some(repair) => (Severity::Damage, self.advice(repair.risk)),
            None => (Severity::Remark, TOO_LATE.to_owned()),
        };

        self.count += 1;
        if self.count <= PRINTED_MAX {
            self.findings.add(severity, finding.describe(), next);
        } else {
            self.worst_unprinted = self.worst_unprinted.max(Some(severity));
        }
    }

    /// Returns the command that repairs losses of this risk, and what the operator consents to with it.
    fn advice(&self, risk: Risk) -> String {
        let file = self
            .file
            .map_or(EXAMPLE_FILE.into(), |file| quoted(&file.to_string_lossy()));
        let flag = risk
            .flag()
            .map(|flag| format!(" {flag}"))
            .unwrap_or_default();

        let purpose = match risk {
            Risk::None => "to let waiting workflows and schedules go on",
            Risk::LateRequest => "if signals and cancel requests may arrive late",
            Risk::UnknownResult => "if parents may take their missing children for terminated",
        };
        format!(
            "{purpose}, {}: mainstay workflow repair {file}{flag}",
            self.first_steps()
        )
    }

    /// Returns what must happen before `workflow repair` can run.
    fn first_steps(&self) -> String {
        if self.file.is_some() {
            return "start the server, and then".to_owned();
        }
        let directory = quoted(&self.directory.to_string_lossy());
        format!(
            "run `mainstay data check {directory} --lost-messages {EXAMPLE_FILE}`, start the server, and then"
        )
    }

    /// Adds the totals, including the relations that the search could not decide.
    fn summarize(&mut self, undecided: Undecided) {
        if let Some(severity) = self.worst_unprinted {
            let text = format!(
                "{} more messages were lost",
                number(self.count - PRINTED_MAX)
            );
            let next = match severity {
                Severity::Damage => self.advice(Risk::None),
                Severity::Remark => TOO_LATE.to_owned(),
            };
            self.findings.add(severity, text, next);
        }

        let lost = match self.count {
            0 => "no lost message between workflows was found".to_owned(),
            1 => "1 message between workflows was lost".to_owned(),
            count => format!("{} messages between workflows were lost", number(count)),
        };
        self.findings.facts.push(("lost", lost));

        let Undecided {
            elsewhere,
            lagging,
            oversized,
        } = undecided;
        if elsewhere + lagging > 0 {
            let text = format!(
                "{} relations lead to shards that cannot be used here, and {} disagree where a replica may lag; \
                 to decide them, restore a backup into a new directory and check that",
                number(elsewhere),
                number(lagging)
            );
            self.findings.facts.push(("lost", text));
        }
        if oversized > 0 {
            let text = format!(
                "{} signals and cancel requests went to workflows with too many runs and signals to compare",
                number(oversized)
            );
            self.findings.facts.push(("lost", text));
        }
    }

    /// Completes the file, or returns the error that interrupted it.
    fn finish(self) -> Result<(), RepairFileError> {
        if let Some(error) = self.write_error {
            return Err(error);
        }
        self.writer.map_or(Ok(()), Writer::finish)
    }
}
