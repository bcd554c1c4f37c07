from heimdall.wire.claim import *  # noqa: F403
