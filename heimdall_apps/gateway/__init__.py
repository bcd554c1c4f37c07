"""The HTTP gateway, which publishes requests as jobs and returns the workers' replies as responses.

The gateway changes a reply in only two cases (see `Submission.completed`). For uploaded files, it adds information from
reading them.
"""
