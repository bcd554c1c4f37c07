from heimdall.wire.job import *  # noqa: F403
