"""The HTTP gateway, which publishes requests as jobs and returns the workers' replies as responses.

A reply passes through unchanged, with two exceptions (see `Submission.completed`). The result for uploaded files gains
what was learnt while reading them. A warning is added if an old worker ignored the `within` parameter.
"""
