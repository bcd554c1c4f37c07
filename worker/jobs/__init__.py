"""Read incoming jobs: message properties, headers, body, and datasets stored outside the message (claim check).

Computing a job, replying and acknowledging are in `worker.batch`.
"""
