"""What happens if Docker answers, but cannot download an image, or loses a container."""

from functools import cache

import pytest

from heimdall_apps.stack import containers, source
from heimdall_apps.stack.errors import ContainerRemoved, StartFailed
from heimdall_apps.stack.source import SOURCE_VARIABLE, Source, choose
from tests.support.docker_engine import imitated_engine

IMAGE = "some:1"
REFUSALS = {
    "at once": (500, {"message": "toomanyrequests:\n rate limit reached"}),
    "after the download began": (200, {"error": "toomanyrequests:\n rate limit reached"}),
}
CAUSE = "Docker cannot download some:1 (toomanyrequests: rate limit reached)"


@pytest.fixture
def engine(monkeypatch):
    """Point Docker's client at an imitation, and keep its answers out of the other tests."""
    with imitated_engine() as imitation:
        monkeypatch.setenv("DOCKER_HOST", imitation.url)
        monkeypatch.delenv(SOURCE_VARIABLE, raising=False)
        for module, name in (
            (containers, "engine_answers"),
            (containers, "download_failure"),
            (source, "_docker_has"),
        ):
            monkeypatch.setattr(module, name, cache(getattr(module, name).__wrapped__))
        yield imitation


@pytest.mark.parametrize("refusal", REFUSALS)
def test_conda_forge_serves_if_docker_cannot_download(engine, refusal, capsys):
    """The cause is said once, in one line, and the download is not tried again."""
    engine.answers["/images/create"] = REFUSALS[refusal]
    for _ in range(2):
        assert choose("server", installed=False, image=IMAGE) is Source.CONDA_FORGE
    assert capsys.readouterr().err.splitlines()[1:] == [f"{CAUSE}; using conda-forge instead"]
    assert engine.asked.count("/images/create") == 1


def test_docker_serves_if_it_can_download(engine):
    """A download that works is no reason to fall back."""
    assert choose("server", installed=False, image=IMAGE) is Source.CONTAINERS
    assert "/images/create" in engine.asked


def test_an_image_that_docker_has_is_not_downloaded(engine):
    """Containers keep working without a network."""
    engine.answers |= {"/images/json": (200, [{"Id": "i1"}]), "/images/create": REFUSALS["at once"]}
    assert choose("server", installed=False, image=IMAGE) is Source.CONTAINERS


def test_nothing_is_downloaded_for_an_installed_server(engine):
    """Docker is not even asked."""
    assert choose("server", installed=True, image=IMAGE) is Source.INSTALLED
    assert engine.asked == []


@pytest.mark.parametrize("installed", [False, True])
@pytest.mark.parametrize(("how", "reason"), [("forced", "were asked for"), ("preferred", "in a Docker volume")])
def test_no_fallback_hides_a_request_or_a_volume(engine, how, reason, installed):
    """Another source would ignore the request, or start without the folder's data."""
    engine.answers["/images/create"] = REFUSALS["at once"]
    with pytest.raises(StartFailed, match=reason) as caught:
        choose("server", installed=installed, image=IMAGE, **{how: Source.CONTAINERS})
    assert CAUSE in str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("kept", [None, ("volume", "/data")])
def test_a_removed_container_is_named_as_such(engine, kept):
    """Cleaning up does not replace that error with Docker's 404."""
    engine.allow_container()

    def watch():
        with containers.running(IMAGE, {1: 2}, lambda: True, kept=kept) as controls:
            assert controls.running
            engine.remove_container()
            return controls.running

    with pytest.raises(ContainerRemoved, match=r"^the container of some:1 was removed from Docker; run the command"):
        watch()


@pytest.mark.slow
def test_a_container_is_not_restarted_while_it_is_being_removed(engine):
    """`docker rm --force` kills the container first, so `heimdall up` may try to restart it."""
    engine.allow_container()
    with containers.running(IMAGE, {1: 2}, lambda: True) as controls:
        engine.answers["/containers/c1/start"] = (409, {"message": "container is marked for removal"})
        with pytest.raises(ContainerRemoved):
            controls.start()
