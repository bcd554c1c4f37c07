"""Tests of fetching tasks from an S3 server that fails."""

import threading

import pytest

from heimdall.errors import CaptureError
from heimdall.errors.jobs import ClaimMissing, ClaimUnavailable
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.inputs.tasks.fetching import fetch_all
from heimdall.inputs.tasks.listing import Task
from tests.support.scripted_store import scripted_store, use_only

TASKS = [Task(str(number), f"s3://archive/{number}", ("a.npy",), 1) for number in range(100)]


@pytest.fixture
def store(monkeypatch, tmp_path):
    """Run a store in which each task's file holds its name."""
    with scripted_store() as store:
        use_only(monkeypatch, tmp_path, store.env)
        store.objects |= {task.url("a.npy"): task.name.encode() for task in TASKS}
        yield store


def fetching(tasks):
    """Return the iterator of the tasks' contents."""
    return fetch_all(tasks, lambda task: task.files, BlockingS3Client())


def test_missing_object_costs_its_file_and_another_failure_its_task(store):
    """The order is kept."""
    del store.objects["s3://archive/0/a.npy"]
    store.scripts["s3://archive/1/a.npy"] = lambda reply: reply.refuse(400, "InvalidObjectState")
    missing, failed, *others = fetching(TASKS[:5])
    assert (type(missing["a.npy"]), type(failed)) == (ClaimMissing, ClaimUnavailable)
    assert [bytes(files["a.npy"]) for files in others] == [b"2", b"3", b"4"]


def test_files_of_a_task_are_requested_at_once_and_keep_their_names(store):
    """The store answers none until it has all three requests."""
    task, all_asked = Task("0", "s3://archive/0", ("a.npy", "b.npy", "c.npy"), 1), threading.Barrier(3, timeout=60)
    store.objects |= {task.url("c.npy"): b"third"}

    def answer_together(reply):
        all_asked.wait()
        reply.usual()

    store.script = answer_together
    (files,) = fetching([task])
    assert (files["a.npy"], type(files["b.npy"]), files["c.npy"]) == (b"0", ClaimMissing, b"third")


def test_store_that_keeps_failing_stops_the_run(store):
    """Only a few tasks are requested ahead."""
    store.script = lambda reply: reply.refuse(400, "ExpiredToken")
    with pytest.raises(CaptureError, match=r"10 tasks in a row could not be read: .*ExpiredToken"):
        list(fetching(TASKS))
    assert len(store.requests) < len(TASKS) / 2
