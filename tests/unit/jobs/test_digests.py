"""Tests of recognising the input digests that earlier releases gave to time-of-arrival jobs."""

from blake3 import blake3

from heimdall.jobs.digests import earlier_digests, input_digest
from heimdall.wire.geo import Point
from heimdall.wire.job import JSON_CONTENT_TYPE, Arrival, Arrivals


def body(arrival_ns=5, **fields):
    """Encode a time-of-arrival job as the client does."""
    arrival = Arrival(id="a", geolocation=Point(coordinates=(7, 45)), arrival_ns=arrival_ns)
    return Arrivals(receivers=[arrival], **fields).model_dump_json(exclude_none=True).encode()


def test_job_matches_its_digest_from_an_earlier_release_if_only_new_fields_were_added():
    """A job still matches the digest from an earlier release if only a centre frequency has been added.

    It does not match if the user, a timestamp or the session differs.
    """
    stored = input_digest("me", JSON_CONTENT_TYPE, None, blake3(body(session_id="van")).digest())
    assert stored in earlier_digests("me", body(session_id="van", center_frequency=868e6))
    assert stored not in earlier_digests("you", body(session_id="van", center_frequency=868e6))
    assert stored not in earlier_digests("me", body(6, session_id="van", center_frequency=868e6))
    assert stored not in earlier_digests("me", body(session_id="bus", center_frequency=868e6))
    assert list(earlier_digests("me", b'{"iq_data": []}')) == []
