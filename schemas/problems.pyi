from heimdall.wire.problems import *  # noqa: F403
