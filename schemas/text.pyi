from heimdall.wire.text import *  # noqa: F403
