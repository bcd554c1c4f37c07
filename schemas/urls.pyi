from heimdall.wire.urls import *  # noqa: F403
