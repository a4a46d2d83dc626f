//! Requests from the orchestrator to a precondition or topology callback implemented in Python. A
//! topology callback lists the targets of a schedule, such as replica groups. Each target gets its
//! own run.

use std::sync::mpsc;

use pyo3::prelude::*;
use tenure::orchestrator::TargetList;

use crate::args::HostText;

pub enum HostResponse {
    /// The reason why the run may not start, or `None` if it may.
    Precondition(Option<String>),
    Targets(std::result::Result<TargetList, String>),
}

/// A request to a host callback. A thread of the orchestrator blocks until the request is completed
/// or dropped. Only the first response is used.
#[pyclass(frozen, module = "tenure._core")]
pub struct HostRequest {
    #[pyo3(get)]
    schedule: String,
    #[pyo3(get)]
    target: String,
    sender: mpsc::SyncSender<HostResponse>,
}

impl HostRequest {
    /// Returns a request and the channel that receives its response.
    pub fn new(schedule: &str, target: &str) -> (HostRequest, mpsc::Receiver<HostResponse>) {
        let (sender, receiver) = mpsc::sync_channel(1);
        (HostRequest { schedule: schedule.to_owned(), target: target.to_owned(), sender }, receiver)
    }
}

#[pymethods]
impl HostRequest {
    /// Completes a precondition request with the reason to postpone the run, or `None` to allow it.
    fn precondition(&self, reason: Option<HostText>) {
        let _ = self.sender.try_send(HostResponse::Precondition(reason.map(|reason| reason.0)));
    }

    /// Completes a topology request with a list of the targets and the nodes of each target.
    fn targets(&self, targets: TargetList) {
        let _ = self.sender.try_send(HostResponse::Targets(Ok(targets)));
    }

    /// Completes a topology request with an error.
    fn failed(&self, reason: HostText) {
        let _ = self.sender.try_send(HostResponse::Targets(Err(reason.0)));
    }
}
