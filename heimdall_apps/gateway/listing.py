"""The list of recent results: its query, and its two forms of response."""

from typing import Annotated, Any, Final, Literal

import orjson
from fastapi import Response
from pydantic import BaseModel, ConfigDict, Field

from heimdall.client.outcomes import period_us
from heimdall.inference.fields.json_fields import mark_geojson
from heimdall.infra.redis.listing import Page, Selection
from heimdall.numerics.geo.geojson import FixIdentity, point_feature
from heimdall.wire.job import JSON_CONTENT_TYPE, SessionId
from heimdall.wire.recent import DEFAULT_LIMIT
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.tokens import Caller, Role

GEOJSON_CONTENT_TYPE: Final = "application/geo+json"
_MAX_LIMIT: Final = 1000
"""A page's size in bytes is limited too, and usually ends it sooner."""


class ListQuery(BaseModel):
    """Query parameters of the list of results."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    session_id: SessionId | None = Field(None, description="Only results of this session.")
    since: Annotated[str, Field(max_length=64)] | None = Field(
        None, description="Only results that were stored since this ISO 8601 time, or an age such as 30s, 10min or 1h."
    )
    until: Annotated[str, Field(max_length=64)] | None = Field(
        None, description="Only results that were stored before this time, in the same forms as `since`."
    )
    model_version: Annotated[str, Field(max_length=128)] | None = Field(
        None, description="Only results that this version of the model has given, such as 7."
    )
    limit: int = Field(DEFAULT_LIMIT, ge=1, le=_MAX_LIMIT, description="Maximum number of results in this page.")
    cursor: Annotated[str, Field(pattern="^[0-9]{1,18}$")] | None = Field(
        None, description="The `next` of the previous page, to get the results before it."
    )
    format: Literal["json", "geojson"] = Field("json", description="`geojson` gives one FeatureCollection.")

    def selection(self, caller: Caller) -> Selection:
        """Return the results that the query asks for, among those that the caller may see.

        Raises:
            CaptureError: `since` or `until` is not valid.
            GatewayProblem: the caller has no results of its own.
        """
        sees_all = caller.role is Role.OPERATE
        if caller.user is None and not sees_all:
            raise GatewayProblem("forbidden", "this token has no user whose results could be listed")
        since_us, until_us = period_us(self.since, self.until, "query/")
        return Selection(
            publisher=None if sees_all else caller.user,
            session_id=self.session_id,
            since_us=since_us,
            before_us=until_us if self.cursor is None else int(self.cursor),  # A cursor lies before `until`.
            model_version=self.model_version,
        )

    def response(self, page: Page) -> Response:
        """Return a page in the format that the query asks for."""
        more = {"next": None if page.before_us is None else str(page.before_us)}
        if self.format == "json":
            results = [orjson.Fragment(body) for _, body in page.results]
            return Response(orjson.dumps({"results": results} | more), media_type=JSON_CONTENT_TYPE)
        features = [feature for _, body in page.results for feature in _features(orjson.loads(body))]
        collection = {"type": "FeatureCollection", "features": features}
        return Response(orjson.dumps(collection | more), media_type=GEOJSON_CONTENT_TYPE)


def _features(result: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the GeoJSON features of all fixes in a result. A compact result has none, and gets its points."""
    features = []
    for fix in result.get("predictions", [result]):
        if "position" not in fix:  # An item of a batch job has failed.
            continue
        if not fix["geojson"]["features"]:
            about = (result[name] for name in ("session_id", "capture_time", "model_version"))
            identity, position = FixIdentity(result["job_id"], fix.get("sample", 0), *about), fix["position"]
            point = point_feature(identity, position["latitude"], position["longitude"], fix["ellipse"]["semi_minor_m"])
            fix["geojson"]["features"] = [point]
            mark_geojson(fix)
        features += fix["geojson"]["features"]
    return features
