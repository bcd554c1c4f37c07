"""Locate a SigMF recording with pika alone, without Heimdall's client library.

    python examples/plain_pika_client.py --url amqp://guest:guest@localhost:5672/ examples/scene.sigmf-meta

The recording needs the model's sample rate, interleaved channels, and `heimdall:receivers` in its global object
(docs/wire.md).
"""

import argparse
import json
import sys
import time
import uuid
from pathlib import Path

import pika
import pika.exceptions

DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"
"""Direct reply-to: RabbitMQ sends the reply to this channel, without a queue."""


def read_recording(meta: Path) -> tuple[str, bytes]:
    """Read a SigMF recording, and return its metadata as JSON text and its samples as bytes."""
    document = json.loads(meta.read_text(encoding="utf-8"))
    return json.dumps(document), meta.with_suffix(".sigmf-data").read_bytes()


def locate(connection: pika.BlockingConnection, sigmf: str, body: bytes, timeout: float) -> tuple[str, dict]:
    """Publish a job, and wait for its reply.

    Args:
        connection: an open connection to the broker.
        sigmf: metadata of the recording, JSON text.
        body: its dataset.
        timeout: seconds to wait for the reply.

    Returns:
        Content type and JSON document of the reply: a result, or a problem.

    Raises:
        pika.exceptions.NackError: the queue is full; publish again later, under the same message_id.
        pika.exceptions.UnroutableError: no queue accepted the job.
        TimeoutError: no reply. Publish the same body under the same message_id to get the stored outcome.
    """
    job_id = f"plain-{uuid.uuid4().hex}"
    channel = connection.channel()
    channel.confirm_delivery()  # Then basic_publish raises unless the broker has the job.
    replies: list[tuple[str, dict]] = []

    def on_reply(_channel: object, _method: object, properties: pika.BasicProperties, reply: bytes) -> None:
        if properties.correlation_id == job_id:
            replies.append((properties.content_type, json.loads(reply)))

    # Start the consumer first, because the broker binds the reply address to it.
    channel.basic_consume(DIRECT_REPLY_TO, on_reply, auto_ack=True)
    deadline_ms = int((time.time() + timeout) * 1000)  # After this time, the worker need not compute the job.
    channel.basic_publish(
        exchange="heimdall.iq",
        routing_key="localize",
        body=body,
        properties=pika.BasicProperties(
            message_id=job_id,
            correlation_id=job_id,
            reply_to=DIRECT_REPLY_TO,
            content_type="application/octet-stream",
            delivery_mode=pika.DeliveryMode.Persistent,
            headers={"sigmf": sigmf, "session_id": "plain-pika", "deadline_ms": deadline_ms},
        ),
        mandatory=True,
    )
    ends = time.monotonic() + timeout
    while not replies:
        if time.monotonic() > ends:
            raise TimeoutError(f"no reply to job {job_id} within {timeout:g} s: is a worker running?")
        connection.process_data_events(time_limit=0.1)
    return replies[0]


def main() -> int:
    """Locate a recording. Return the exit code: 0 on success, 1 after an error, or 3 if no reply arrives."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--url", default="amqp://guest:guest@localhost:5672/", help="URL of RabbitMQ")
    parser.add_argument("--timeout", type=float, default=10.0, help="seconds to wait for the reply")
    parser.add_argument("recording", type=Path, help="a .sigmf-meta file")
    arguments = parser.parse_args()
    sigmf, body = read_recording(arguments.recording)
    try:
        connection = pika.BlockingConnection(pika.URLParameters(arguments.url))
        try:
            content_type, answer = locate(connection, sigmf, body, arguments.timeout)
        finally:
            connection.close()
    except (pika.exceptions.AMQPError, TimeoutError) as error:
        print(f"no answer: {error!r}", file=sys.stderr)
        return 3
    if content_type == "application/problem+json":
        print(f"{answer['code']}: {answer['detail']}", file=sys.stderr)
        return 1
    position, ellipse = answer["position"], answer["ellipse"]
    print(f"{position['latitude']:.6f} {position['longitude']:.6f}")
    print(
        f"{ellipse['confidence']:.0%} within {ellipse['semi_major_m']:.0f} m x {ellipse['semi_minor_m']:.0f} m, "
        f"azimuth {ellipse['azimuth_deg']:.0f} degrees; model version {answer['model_version']}"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
