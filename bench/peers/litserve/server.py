"""A LitServe server with one batching worker, which exchanges raw bytes."""

# mypy: disable-error-code="import-not-found, misc, no-any-unimported"
# The library is installed in the peer's own environment, not in the one that checks types.

import os
from collections.abc import Sequence
from typing import Annotated

import litserve
from fastapi import Depends, Request, Response

from bench.peers.dialects import OCTETS, pack_answer, unpack_job
from bench.peers.peer import RunSettings
from bench.recipe import Answer, RawJob, Recipe


async def raw_body(request: Request) -> bytes:
    """Return the unparsed request body. By default, LitServe parses requests as JSON or forms."""
    return await request.body()


class Locator(litserve.LitAPI):
    """A LitServe API that decodes jobs from requests and computes their positions."""

    def setup(self, device: str) -> None:  # noqa: ARG002 - LitServe's signature
        """Load the model in the process that runs it."""
        settings = RunSettings.from_environment()
        self.recipe = Recipe(settings.model, settings.threads)

    def decode_request(self, request: Annotated[bytes, Depends(raw_body)]) -> RawJob:
        """Decode the job in a request body."""
        return unpack_job(request)

    def batch(self, inputs: Sequence[RawJob]) -> list[RawJob]:
        """Return a list, because jobs are not tensors that could be stacked."""
        return list(inputs)

    def predict(self, x: Sequence[RawJob]) -> list[Answer]:
        """Compute a batch."""
        return self.recipe.locate(x)

    def unbatch(self, output: list[Answer]) -> list[Answer]:
        """Return one answer per job."""
        return output

    def encode_response(self, output: Answer) -> Response:
        """Encode an answer as two lines of JSON: the result and the event."""
        return Response(pack_answer(output), media_type=OCTETS)


if __name__ == "__main__":
    given = RunSettings.from_environment()
    api = Locator(max_batch_size=given.max_batch, batch_timeout=given.window_s)
    server = litserve.LitServer(api, accelerator="cpu", devices=1, workers_per_device=1, fast_queue=True)
    server.run(
        host="127.0.0.1",
        port=int(os.environ["PORT"]),
        num_api_servers=1,
        log_level="warning",
        access_log=False,
        generate_client_file=False,
    )
