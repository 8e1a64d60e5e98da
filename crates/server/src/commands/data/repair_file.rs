//! The file of lost messages, which `data check` writes and `workflow repair` reads.
//!
//! It has one JSON object in each line, so that neither command holds it in memory, and an operator
//! can delete the lines of what should not be repaired.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use mainstay_api::admin::RepairWorkflowRequest;
use mainstay_api::log::{RepairRelation, repair_relation::Kind};
use mainstay_base::escape::printable_json;
use mainstay_shard::{Loss, LostMessage};
use serde::{Deserialize, Serialize};

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RepairFileError {
    #[error("cannot write {}: {}", .0.display(), .1)]
    Write(PathBuf, #[source] io::Error),
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, #[source] io::Error),
    #[error("line {line} of {} is not one that `mainstay data check --lost-messages` writes: {source}", .path.display())]
    Malformed {
        path: PathBuf,
        line: usize,
        source: serde_json::Error,
    },
}

/// One line of the file: a lost message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    pub namespace: String,
    pub text: String,
    /// None if it is too late for a repair.
    pub repair: Option<Repair>,
}

/// What makes up for a lost message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Repair {
    workflow_id: String,
    run_id: String,
    #[serde(with = "kind_name")]
    kind: Kind,
    number: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    receiver_run_id: String,
    pub risk: Risk,
}

/// Why a repair needs the operator's consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    None,
    /// A signal or a cancel request arrives late, and may have been sent by other means since.
    LateRequest,
    /// A parent takes a child for terminated that may have done its work.
    UnknownResult,
}

impl Risk {
    /// Returns the risk of making up for `loss` with a repair of this kind.
    fn of(loss: Loss, repair: Kind) -> Self {
        match loss {
            // Retention may erase the child before its parent asks for it.
            _ if repair == Kind::AskChild => Self::UnknownResult,
            Loss::Signal | Loss::CancelRequest => Self::LateRequest,
            Loss::MissingChild => Self::UnknownResult,
            Loss::ChildStart
            | Loss::ChildRelease
            | Loss::ParentClose
            | Loss::ChildEnd
            | Loss::ChildInquiry
            | Loss::ScheduleStop
            | Loss::ScheduledEnd => Self::None,
        }
    }

    /// The flag of `workflow repair` that gives the consent.
    pub fn flag(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::LateRequest => Some("--resend-signals"),
            Self::UnknownResult => Some("--end-missing-children"),
        }
    }
}

impl Finding {
    pub fn new(namespace: String, lost: LostMessage) -> Self {
        let repair = lost.remedy.map(|remedy| Repair {
            workflow_id: remedy.workflow_id,
            kind: remedy.repair.kind(),
            risk: Risk::of(lost.loss, remedy.repair.kind()),
            run_id: remedy.repair.run_id,
            number: remedy.repair.number,
            receiver_run_id: remedy.repair.receiver_run_id,
        });
        Self {
            namespace,
            text: lost.text,
            repair,
        }
    }

    /// Says in a line what was lost.
    pub fn describe(&self) -> String {
        format!("namespace {}: {}", self.namespace, self.text)
    }
}

impl Repair {
    /// Returns the request with which a server carries out the repair.
    pub fn request(&self, namespace: &str) -> RepairWorkflowRequest {
        RepairWorkflowRequest {
            namespace: namespace.to_owned(),
            workflow_id: self.workflow_id.clone(),
            repair: Some(RepairRelation {
                kind: self.kind as i32,
                run_id: self.run_id.clone(),
                number: self.number,
                receiver_run_id: self.receiver_run_id.clone(),
            }),
        }
    }
}

/// Writes the kind of a repair by its name in the protocol.
mod kind_name {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use super::Kind;

    pub fn serialize<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(kind.as_str_name())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
        let name = String::deserialize(deserializer)?;
        Kind::from_str_name(&name).ok_or_else(|| D::Error::custom(format!("unknown kind {name:?}")))
    }
}

/// A file that is being written.
pub struct Writer {
    path: PathBuf,
    file: BufWriter<File>,
}

impl Writer {
    pub fn create(path: &Path) -> Result<Self, RepairFileError> {
        let file =
            File::create(path).map_err(|error| RepairFileError::Write(path.into(), error))?;
        Ok(Self {
            path: path.into(),
            file: BufWriter::new(file),
        })
    }

    pub fn add(&mut self, finding: &Finding) -> Result<(), RepairFileError> {
        serde_json::to_string(finding)
            .map_err(io::Error::from)
            .and_then(|json| writeln!(self.file, "{}", printable_json(&json)))
            .map_err(|error| RepairFileError::Write(self.path.clone(), error))
    }

    /// Flushes the file. Without this call, an error in the last writes would go unnoticed.
    pub fn finish(mut self) -> Result<(), RepairFileError> {
        self.file
            .flush()
            .map_err(|error| RepairFileError::Write(self.path, error))
    }
}

/// Reads the findings one by one, and passes over empty lines.
pub fn read(
    path: &Path,
) -> Result<impl Iterator<Item = Result<Finding, RepairFileError>>, RepairFileError> {
    let unreadable = |error| RepairFileError::Read(path.into(), error);
    let file = File::open(path).map_err(unreadable)?;

    let lines = BufReader::new(file).lines().zip(1..);
    let lines = lines.filter(|(text, _)| !matches!(text, Ok(text) if text.trim().is_empty()));
    Ok(lines.map(move |(text, line)| {
        serde_json::from_str(&text.map_err(unreadable)?).map_err(|error| {
            RepairFileError::Malformed {
                path: path.into(),
                line,
                source: error,
            }
        })
    }))
}

#[cfg(test)]
mod tests {
    use mainstay_shard::Remedy;

    use super::*;

    /// The repair as `workflow repair` reads it from the line that `data check` writes.
    fn through_a_line(loss: Loss, repair: &RepairRelation) -> Repair {
        let lost = LostMessage {
            namespace_id: String::new(),
            loss,
            text: String::new(),
            remedy: Some(Remedy {
                workflow_id: "parent".into(),
                repair: repair.clone(),
            }),
        };
        let line = serde_json::to_string(&Finding::new("shop".into(), lost)).expect("is written");

        let finding: Finding = serde_json::from_str(&line).expect("is read");
        finding.repair.expect("has a repair")
    }

    #[test]
    fn a_line_keeps_the_run_that_is_to_get_a_signal() {
        let repair = RepairRelation {
            kind: Kind::ResendRequest as i32,
            run_id: "sender".into(),
            number: 5,
            receiver_run_id: "receiver".into(),
        };

        let read = through_a_line(Loss::Signal, &repair);
        assert_eq!(read.request("shop").repair, Some(repair));
        assert_eq!(read.risk.flag(), Some("--resend-signals"));
    }

    #[test]
    fn asking_for_a_child_needs_consent_since_retention_may_have_erased_it() {
        let flag = |kind: Kind| {
            let repair = RepairRelation {
                kind: kind as i32,
                ..RepairRelation::default()
            };
            through_a_line(Loss::ChildEnd, &repair).risk.flag()
        };

        assert_eq!(flag(Kind::AskChild), Some("--end-missing-children"));
        assert_eq!(flag(Kind::TellEnd), None);
    }
}
