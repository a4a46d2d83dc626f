//! Requests from the orchestrator to a precondition or topology callback implemented in Python.

use std::sync::mpsc;

use pyo3::prelude::*;
use tenure::node::orchestrator::ShardList;

use crate::args::HostText;

pub enum HostAnswer {
    /// The reason why the run may not start, or `None` if it may.
    Gate(Option<String>),
    Shards(std::result::Result<ShardList, String>),
}

/// A request to a host callback. A core thread blocks until the request is completed or dropped.
/// Only the first response is used.
#[pyclass(frozen, module = "tenure._core")]
pub struct Question {
    #[pyo3(get)]
    schedule: String,
    #[pyo3(get)]
    target: String,
    answer: mpsc::SyncSender<HostAnswer>,
}

impl Question {
    /// Returns a question and the channel on which its answer arrives.
    pub fn new(schedule: &str, target: &str) -> (Question, mpsc::Receiver<HostAnswer>) {
        let (answer, receiver) = mpsc::sync_channel(1);
        (Question { schedule: schedule.to_owned(), target: target.to_owned(), answer }, receiver)
    }
}

#[pymethods]
impl Question {
    /// Answers a gate's question: `None` when the run may begin, else the reason why not. Only
    /// the first answer counts.
    fn gate(&self, why: Option<HostText>) {
        let _ = self.answer.try_send(HostAnswer::Gate(why.map(|why| why.0)));
    }

    /// Answers a topology's question.
    fn shards(&self, shards: ShardList) {
        let _ = self.answer.try_send(HostAnswer::Shards(Ok(shards)));
    }

    /// Answers a topology's question: the shards are not known.
    fn failed(&self, why: HostText) {
        let _ = self.answer.try_send(HostAnswer::Shards(Err(why.0)));
    }
}
