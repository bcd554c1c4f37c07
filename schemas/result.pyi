from heimdall.wire.result import *  # noqa: F403
