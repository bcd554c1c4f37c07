import json
from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.client.transport.subscriber import RawEvent, read_event
from heimdall.output.event_data import fix_rows, problem_lines
from heimdall.wire.control import CommandReply, ServedVersion
from heimdall.wire.events import COMPLETE, FAILED, CompleteEvent, FailedEvent
from heimdall.wire.problems import ErrorCode
from heimdall_apps.map.feeds import Feeds
from heimdall_apps.map.panels import error_rows, model_rows, panel, status, worker_note, worker_rows
from heimdall_apps.map.state import LiveState, MapLimits
from heimdall_apps.map.workers import ASK_EVERY_S, Workers
from tests.support.answers import second_position
from tests.support.fake_worker import ELLIPSE, problem, result

RING = {"type": "Polygon", "coordinates": [[[7.6, 45.0], [7.7, 45.0], [7.7, 45.1], [7.6, 45.0]]]}
STAMP = "2026-01-09T15:00:03Z"


def fix(job_id: str = "job", session: str | None = "walk", publisher: str | None = None, **changes: Any) -> RawEvent:
    """Build a completion event whose result has one ellipse."""
    ring = {"type": "Feature", "geometry": RING, "properties": {"kind": "ellipse", "confidence": 0.95}}
    geojson = {"type": "FeatureCollection", "features": [ring]}
    data = result(job_id, **({"session_id": session, "geojson": geojson, "publisher": publisher} | changes))
    return RawEvent(COMPLETE, CompleteEvent(event=COMPLETE, timestamp=STAMP, data=data).model_dump_json().encode())


def failure(job_id: str = "job", publisher: str | None = None) -> RawEvent:
    """Build a failure event."""
    data = problem(job_id, ErrorCode.TOO_FEW_SAMPLES).model_copy(update={"publisher": publisher})
    return RawEvent(FAILED, FailedEvent(event=FAILED, timestamp=STAMP, data=data).model_dump_json().encode())


def receivers(*names: str, longitude: float = 7.0) -> list[dict[str, Any]]:
    """Build the `receivers_used` entries for the named receivers."""
    return [{"id": name, "geolocation": {"type": "Point", "coordinates": [longitude, 45.0]}} for name in names]


class Viewer:
    """A simulated browser that applies the updates returned by `LiveState.since`."""

    def __init__(self) -> None:
        self.seen = 0
        self.fixes: dict[str, dict[int, dict[str, Any]]] = {}
        self.names: dict[str, str] = {}
        self.receivers: list[dict[str, Any]] = []

    def look(self, state: LiveState) -> bool:
        """Apply the next update, and return False if there is none."""
        text = state.since(self.seen, 0.0)
        if text is None:
            return False
        news = orjson.loads(text)
        for name in set(self.fixes) - set(news["sessions"]):
            del self.fixes[name]
        for entry in news["fixes"]:
            self.fixes.setdefault(entry["session"], {})[entry["number"]] = entry
        for identity, session in news["sessions"].items():
            held = self.fixes.get(identity, {})
            self.fixes[identity] = {number: kept for number, kept in held.items() if number >= session["first"]}
            self.names[identity] = f"{session['publisher'] or ''}{session['name']}"
        if news["receivers"] is not None:
            self.receivers = news["receivers"]
        self.seen = news["change"]
        return True

    def jobs(self) -> dict[str, list[str]]:
        """Return the job ids of each session, in order of arrival."""
        return {
            self.names[identity]: [dict(held[number]["rows"])["Job"] for number in sorted(held)]
            for identity, held in self.fixes.items()
        }


def seen_whole(state: LiveState) -> dict[str, list[str]]:
    """Return the job ids, by session, that a newly connected viewer sees."""
    viewer = Viewer()
    while viewer.look(state):
        pass
    return viewer.jobs()


def test_map_keeps_only_the_most_recent_fixes_for_each_session_id() -> None:
    """If too many fixes share a session id, the oldest is removed from the server and connected browsers."""
    state, viewer = LiveState(MapLimits(fixes_per_session=3)), Viewer()
    for number in range(5):
        state.add(fix(f"job-{number}"), now_s=number)
        viewer.look(state)
    assert viewer.jobs() == seen_whole(state) == {"walk": ["job-2", "job-3", "job-4"]}


def test_nothing_is_drawn_until_a_viewer_asks(monkeypatch: pytest.MonkeyPatch) -> None:
    """An unwatched map only counts. The first viewer then gets each source's last fixes, with their track."""
    state, viewer = LiveState(MapLimits(fixes_per_session=3)), Viewer()
    with monkeypatch.context() as patch:
        patch.setattr("heimdall_apps.map.state.read_event", None)
        state.add(fix("rare", "balloon"), now_s=0.0)
        for second in range(10):
            state.add(fix(f"job-{second}", capture_time=f"2026-01-01T00:00:0{second}Z"), now_s=second)
    assert (state.results, [seen.results for seen in state.models.values()]) == (11, [11])
    viewer.look(state)
    assert viewer.jobs() == {"balloon": ["rare"], "walk": ["job-7", "job-8", "job-9"]}
    assert dict(list(viewer.fixes["1"].values())[-1]["rows"])["Track"].startswith("3 fixes, ")


def test_duplicate_result_is_stored_once() -> None:
    """The repeated result of a redelivered job does not add a second point to the map."""
    state = LiveState(MapLimits())
    for _ in range(3):
        state.add(fix("one"), now_s=0.0)
    assert seen_whole(state) == {"walk": ["one"]}
    assert state.results == 3


def test_least_recently_updated_session_is_evicted() -> None:
    """When there are too many sessions, the one that has been idle the longest is removed."""
    state = LiveState(MapLimits(sessions=2))
    for number, name in enumerate(["first", "second", "first", "third"]):
        state.add(fix(f"job-{number}", name), now_s=number)
    assert seen_whole(state) == {"first": ["job-0", "job-2"], "third": ["job-3"]}


def test_map_state_stays_within_its_limits() -> None:
    """The numbers of sessions, receivers, failures and models stay bounded however many events arrive."""
    limits = MapLimits(fixes_per_session=2, sessions=3, receivers=4, failures=5, models=2)
    state, viewer = LiveState(limits), Viewer()
    for number in range(50):
        model = {"name": "m", "version": str(number), "digest": "sha256:0", "alias": "canary"}
        event = fix(f"{number}", f"s{number // 4}", model=model, receivers_used=receivers(f"r{number}"))
        state.add(event, now_s=number)
        state.add(failure(f"{number}"), now_s=number)
        viewer.look(state)
    assert [len(held) for held in (state.sessions, state.failures, state.models)] == [3, 5, 2]
    assert sum(map(len, seen_whole(state).values())) == 6
    assert [place["id"] for place in viewer.receivers] == ["r46", "r47", "r48", "r49"]


def test_one_publisher_cannot_evict_the_data_of_another() -> None:
    """A publisher that floods the map with sessions, receivers and errors evicts only its own entries."""
    state, viewer = LiveState(MapLimits(sessions=50, receivers=50, failures=50)), Viewer()
    state.add(fix("early", "balloon", "ann ", receivers_used=receivers("hers")), now_s=0.0)
    state.add(failure("failed", "ann "), now_s=0.0)
    for number in range(60):
        state.add(fix(f"{number}", f"s{number}", "bob ", receivers_used=receivers(f"r{number}")), now_s=1.0)
        state.add(failure(f"{number}", "bob "), now_s=1.0)
        state.add(fix(f"forged-{number}", "balloon", "bob "), now_s=1.0)
    state.add(fix("late", "balloon", "ann "), now_s=2.0)
    viewer.look(state)
    assert viewer.jobs()["ann balloon"] == ["early", "late"]
    assert len(viewer.jobs()) == 50
    assert "hers" in [place["id"] for place in viewer.receivers]
    assert next(iter(state.failures.values())).problem.job_id == "failed"


def test_anonymous_publishers_share_one_quota() -> None:
    """Anonymous publishers evict each other's sessions, but not those of a named publisher."""
    state = LiveState(MapLimits(sessions=3))
    state.add(fix("named", "hers", "ann "), now_s=0.0)
    for number in range(10):
        state.add(fix(f"{number}", f"s{number}"), now_s=number)
    assert seen_whole(state) == {"ann hers": ["named"], "s8": ["8"], "s9": ["9"]}


def test_stale_entries_expire() -> None:
    """Sessions, receivers, failures and models are removed after `forget_s` seconds without an update."""
    state, viewer = LiveState(MapLimits(forget_s=10)), Viewer()
    state.add(fix("old", "gone", receivers_used=receivers("away")), now_s=0.0)
    state.add(failure("old"), now_s=0.0)
    state.add(fix("new", "here", receivers_used=receivers("near")), now_s=8.0)
    viewer.look(state)
    state.forget(now_s=11.0)
    assert viewer.look(state)
    assert viewer.jobs() == {"here": ["new"]}
    assert [place["id"] for place in viewer.receivers] == ["near"]
    assert not state.failures
    state.forget(now_s=30.0)
    assert viewer.look(state)
    assert (viewer.jobs(), viewer.receivers, len(state.models)) == ({}, [], 0)


def test_no_update_is_sent_if_nothing_changed() -> None:
    """An up-to-date viewer gets no update, even after an expiry pass that removed nothing."""
    state, viewer = LiveState(MapLimits()), Viewer()
    state.add(fix(), now_s=0.0)
    assert viewer.look(state)
    state.forget(now_s=1.0)
    assert not viewer.look(state)


def test_receiver_list_is_sent_to_the_browser_only_when_it_changes() -> None:
    """The receiver list is sent again only if it has changed, for example because a receiver moved."""
    state = LiveState(MapLimits())
    state.add(fix("one", receivers_used=receivers("a", "b")), now_s=0.0)
    first = orjson.loads(state.since(0, 0.0) or b"")
    state.add(fix("two", receivers_used=receivers("a", "b")), now_s=1.0)
    second = orjson.loads(state.since(first["change"], 0.0) or b"")
    state.add(fix("three", receivers_used=receivers("b", longitude=8.0)), now_s=2.0)
    third = orjson.loads(state.since(second["change"], 0.0) or b"")
    assert [place["at"] for place in first["receivers"]] == [[45.0, 7.0], [45.0, 7.0]]
    assert second["receivers"] is None
    assert {place["id"]: place["at"][1] for place in third["receivers"]} == {"a": 7.0, "b": 8.0}


def test_new_viewer_learns_how_old_each_session_is() -> None:
    """The column "Last" counts from the fix's arrival, not from when the page was opened."""
    state = LiveState(MapLimits())
    state.add(fix("a", "old"), now_s=100.0)
    state.add(fix("b", "new"), now_s=690.0)
    sessions = orjson.loads(state.since(0, 700.0))["sessions"].values()
    assert {session["name"]: session["age_s"] for session in sessions} == {"old": 600, "new": 10}


def test_large_backlog_is_sent_in_several_updates() -> None:
    """A new viewer receives all stored fixes in updates of at most 500 fixes each."""
    state = LiveState(MapLimits(fixes_per_session=2000))
    for number in range(1203):
        state.add(fix(f"{number}", f"s{number % 5}"), now_s=0.0)
    viewer, sizes = Viewer(), []
    while viewer.look(state):
        sizes.append(sum(map(len, viewer.jobs().values())) - sum(sizes))
    assert len(orjson.loads(state.since(0, 0.0))["fixes"]) == 500
    assert max(sizes) <= 500
    assert sum(sizes) == sum(map(len, viewer.jobs().values())) == 1203


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("fix"), st.integers(0, 40), st.sampled_from([None, "a", "b", "c"])),
        st.tuples(st.just("fail"), st.integers(0, 40), st.none()),
        st.tuples(st.just("look"), st.integers(0, 2), st.none()),
        st.tuples(st.just("wait"), st.integers(1, 8), st.none()),
    ),
    max_size=60,
)


@given(STEPS)
def test_viewers_converge_to_the_same_state_however_often_they_poll(steps: list[tuple[str, int, str | None]]) -> None:
    """Whenever a viewer polls, it ends up with the same fixes as a newly connected viewer."""
    state, viewers, now_s = (
        LiveState(MapLimits(fixes_per_session=3, sessions=2, forget_s=5)),
        [Viewer() for _ in "abc"],
        0.0,
    )
    for what, number, session in steps:
        if what == "fix":
            state.add(fix(str(number), session), now_s)
        elif what == "fail":
            state.add(failure(str(number)), now_s)
        elif what == "look":
            viewers[number].look(state)
        else:
            now_s += number
            state.forget(now_s)
    for viewer in viewers:
        while viewer.look(state):
            pass
        assert viewer.jobs() == seen_whole(state)


def test_result_rate_counts_only_completed_seconds() -> None:
    """The rate is averaged over the last ten completed seconds and excludes the current second."""
    state = LiveState(MapLimits())
    for number in range(30):
        state.add(fix(str(number)), now_s=100.0 + number / 10)
    assert state.per_second(103.0) == pytest.approx(3.0)
    assert state.per_second(102.5) == pytest.approx(2.0)
    assert state.per_second(200.0) == 0.0


def test_fix_update_includes_its_details() -> None:
    """A fix is sent with its position, time, outlines, and text rows for ellipses, model and warnings."""
    state = LiveState(MapLimits())
    ellipses = [{**ELLIPSE, "confidence": 0.5, "semi_major_m": 900.0}, ELLIPSE]
    state.add(fix("one", ellipses=ellipses), now_s=0.0)
    (drawn,) = orjson.loads(state.since(0, 0.0) or b"")["fixes"]
    rows = dict(drawn["rows"])
    assert drawn["at"] == [45.044, 7.672]
    assert (drawn["captured"], drawn["age_ms"]) == ("2026-01-09T15:00:02.123456789Z", 877.0)
    assert drawn["rings"] == [{"kind": "ellipse", "confidence": 0.95, "geometry": RING}]
    assert [label for label in rows if label.endswith("ellipse")] == ["95 % ellipse", "50 % ellipse"]
    assert rows["95 % ellipse"] == "±2.41 km by ±850 m, long axis at 31°, 6.4 km²"
    assert rows["Model"] == "demo version 3 (production)"
    assert rows["Ignored"] == "Genova (too weak)"
    assert rows["Warnings"] == "few receivers took part"


def test_fix_with_missing_optional_fields_is_displayed() -> None:
    """A missing time, frequency or receiver position is omitted without causing an error."""
    nowhere = [{"id": "somewhere", "geolocation": None}]
    state, viewer = LiveState(MapLimits()), Viewer()
    event = fix("one", None, capture_time=None, age_ms=None, center_frequency_hz=None, receivers_used=nowhere)
    state.add(event, now_s=0.0)
    viewer.look(state)
    (drawn,) = next(iter(viewer.fixes.values())).values()
    assert (drawn["captured"], drawn["age_ms"], viewer.receivers) == (None, None, [])
    assert "Frequency" not in dict(drawn["rows"])


@pytest.fixture
def feeds() -> Feeds:
    """Return feeds that have received one fix and one failure."""
    populated = Feeds("amqp://me:s3cret@broker/", LiveState(MapLimits()))
    populated.state.add(fix("one"), now_s=100.0)
    populated.state.add(failure("two"), now_s=100.0)
    return populated


def test_side_panel_lists_models_and_errors(feeds: Feeds) -> None:
    """Each model and each error has a row that shows its approximate age."""
    (model,), (error,) = (rows(feeds.state, 112.0) for rows in (model_rows, error_rows))
    assert (model["last"], error["last"]) == ("10 s", "10 s")
    assert (model["model"], model["results"]) == ("demo version 3 (production)", 1)
    assert (error["job"], error["error"]) == ("two", "too_few_samples: what was wrong with it")


def test_status_line_shows_the_connection_state(feeds: Feeds) -> None:
    """The status line shows either a connection problem or the result counts, and never the password."""
    assert status(feeds, 100.0) == ("connecting to the broker", False)
    feeds.lost = None
    assert status(feeds, 101.0) == ("amqp://me@broker/: results 1 (0.1 per second), errors 1", True)


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("[Errno 111] Connect call failed ('127.0.0.1', 5672)", "Connect call failed"),
        ("[Errno 111] Connect call failed ('::1', 5672, 0, 0)", "Connect call failed"),
        ("[Errno 320] CONNECTION_FORCED - closed (by an operator)", "CONNECTION_FORCED - closed (by an operator)"),
    ],
)
def test_connection_problems_are_shown_without_python_objects(feeds: Feeds, reason: str, shown: str) -> None:
    """The banner, the status line and the note on a gap give the reason in words."""
    feeds.lost = feeds.gap = reason
    assert (panel(feeds, 100.0)["trouble"], panel(feeds, 100.0)["status"]) == (shown, shown)
    feeds.lost, feeds.ready_s = None, 99.0
    assert panel(feeds, 100.0)["gap"].endswith(f"({shown})")


def test_idle_time_is_reported_only_while_connected(feeds: Feeds) -> None:
    """Idle time counts from the last event or reconnection. During a connection problem it is not shown."""
    assert (panel(feeds, 130.0)["trouble"], panel(feeds, 130.0)["quiet_s"]) == ("connecting to the broker", None)
    feeds.lost, feeds.ready_s = None, 95.0
    assert (panel(feeds, 130.0)["trouble"], panel(feeds, 130.0)["quiet_s"]) == (None, 30.0)
    feeds.ready_s = 120.0
    assert panel(feeds, 130.0)["quiet_s"] == 10.0
    feeds.silence = "it does not answer"
    assert (panel(feeds, 130.0)["trouble"], panel(feeds, 130.0)["quiet_s"]) == ("it does not answer", None)


def test_control_characters_in_displayed_text_are_escaped() -> None:
    """Terminal escapes and bidirectional overrides are escaped, since older workers may pass them through."""
    hostile = "a\x1b[2J\u202eb\nc"
    hostile_feeds = Feeds("amqp://broker/", LiveState(MapLimits()))
    hostile_feeds.state.add(
        fix("one", model={"name": hostile, "version": "3", "digest": "sha256:0", "alias": "production"}), 0.0
    )
    hostile_feeds.state.add(failure(hostile), 0.0)
    hostile_feeds.workers.add(reply(hostile), 0.0)
    shown = (
        json.dumps(panel(hostile_feeds, 1.0), ensure_ascii=False) + (hostile_feeds.state.since(0, 0.0) or b"").decode()
    )
    assert "\u202e" not in shown
    assert "a\\\\u001b[2J\\\\u202eb\\\\u000ac" in shown


def test_error_details_include_a_remedy() -> None:
    """A click on an error shows title, detail and remedy."""
    lines = problem_lines(problem("two", ErrorCode.TOO_FEW_SAMPLES))
    assert lines[0] == "two: The recording is shorter than the model needs (too_few_samples)"
    assert lines[-1].startswith("What to do: Make a longer recording")


def reply(instance: str, *, ok: bool = True) -> CommandReply:
    """Build a worker's reply to the `info` command."""
    serving = [ServedVersion(name="demo", version="3", alias="production", digest="sha256:0")]
    detail = "see `serving`" if ok else "user 'me' may not command this worker"
    return CommandReply(
        command_id="c", command="info", instance=instance, ok=ok, detail=detail, state="serving", serving=serving
    )


def test_unresponsive_worker_is_marked_silent_and_later_removed() -> None:
    """A worker's row shows what it serves. After two missed polls it is marked silent, and later it expires."""
    workers = Workers()
    assert worker_note(workers) == "No worker has responded yet"
    workers.add(reply("one"), now_s=0.0)
    (row,) = worker_rows(workers, 1.0)
    assert (row["worker"], row["state"], row["serves"], row["heard"]) == ("one", "serving", "production 3", "now")
    assert worker_note(workers) == ""
    (row,) = worker_rows(workers, 3 * ASK_EVERY_S)
    assert row["state"] == "silent (was serving)"
    workers.forget(before_s=1.0)
    assert worker_rows(workers, 2.0) == []


def test_denied_info_command_is_explained_in_the_worker_panel() -> None:
    """If the user lacks permission to send commands, the panel lists no workers and gives the reason."""
    workers = Workers()
    workers.add(reply("one", ok=False), now_s=0.0)
    assert worker_rows(workers, 0.0) == []
    expected = "Workers cannot be listed, because user 'me' may not command this worker"
    assert worker_note(workers) == expected


def test_number_of_remembered_workers_is_bounded() -> None:
    """At most 200 worker instances are remembered, however many come and go."""
    workers = Workers()
    for number in range(1000):
        workers.add(reply(str(number)), now_s=number)
    assert len(workers.seen) == 200


def test_fix_update_includes_the_track_point_and_the_ambiguous_second_position() -> None:
    """A fix is sent to the browser with its track point and any ambiguous second position.

    The track ignores outliers. A fix has no track point if it arrives out of order or has no session id.
    """
    state = LiveState(MapLimits())
    for second in (1, 2, 3, 4, 0):
        position = {"latitude": 45.044 + (0.2 if second == 4 else 0), "longitude": 7.672}
        state.add(fix(f"job-{second}", capture_time=f"2026-01-01T00:00:0{second}Z", position=position), 0.0)
    state.add(fix("lone", None, second_position=second_position(-17.0, 179.99)), 0.0)
    *_, outlier, late, lone = orjson.loads(state.since(0, 0.0) or b"")["fixes"]
    assert outlier["track"]["at"] == pytest.approx([45.044, 7.672], abs=0.01)
    assert dict(outlier["rows"])["Track"].startswith("4 fixes, ")
    assert (late["track"], lone["track"], late["second"]) == (None, None, None)
    assert lone["second"]["at"] == [-17.0, 179.99]
    assert all(179.9 < longitude < 180.1 for longitude, _ in lone["second"]["ring"]["coordinates"][0])


def test_local_model_is_shown_without_a_version() -> None:
    """A local model appears as "builtin (local)" in both the side panel and the details of a fix."""
    event = fix(model=result("j").model.model_dump() | {"name": "builtin", "version": "local", "alias": "local"})
    state = LiveState(MapLimits())
    state.add(event, now_s=100.0)
    assert model_rows(state, 100.0)[0]["model"] == "builtin (local)"
    data = read_event(event).data
    assert ("Model", "builtin (local)") in fix_rows(data, data)


@pytest.mark.parametrize("first", ["job_id", "position", "context"])
def test_source_of_a_result_is_found_in_any_order_of_its_fields(first):
    """Only the fields before the position are parsed, if they name the source."""
    event = orjson.loads(fix(session="walk", publisher="ann", context={"a": 1, "position": 2}).body)
    event["data"] = {"job_id": "job", "model": event["data"]["model"], first: None} | event["data"]
    state, viewer = LiveState(MapLimits()), Viewer()
    state.add(RawEvent(COMPLETE, orjson.dumps(event)), 0.0)
    viewer.look(state)
    assert viewer.jobs() == {"annwalk": ["job"]}
