from heimdall.wire.events import *  # noqa: F403
