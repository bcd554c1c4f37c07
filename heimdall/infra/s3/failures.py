"""Say why a request to S3 failed, without quoting the store's reply, which may repeat keys and session tokens."""

import re
from http import HTTPStatus
from typing import Final, Self

_CODE: Final = re.compile(rb"<Code>([\w.]{1,64})</Code>")
_REGION: Final = re.compile(rb"<Region>([\w-]{1,64})</Region>")
_REDIRECTED: Final = "Redirect"
"""Stands in for the code of any redirect."""
_WRONG_REGION: Final = frozenset({_REDIRECTED, "AuthorizationHeaderMalformed", "IllegalLocationConstraintException"})
_NOT_THERE: Final = frozenset({"NoSuchKey", "NoSuchBucket", "AccessDenied"})
"""S3 error codes that are treated as a missing object.

S3 denies access to a missing key if the user lacks permission to list the bucket. A status without a code comes from
something else, such as a proxy, and says nothing about the object.
"""
_BUSY: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


class S3Error(Exception):
    """A request to S3 failed. The message may be shown to anybody.

    Attributes:
        code: S3's error code, such as `NoSuchKey`. It is None if the reply did not come from S3, or if none came.
        region: the bucket's region, if the reply names it.
        private: more about the cause, only for whoever runs the program.
        is_passing: whether another attempt may succeed.
    """

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        region: str | None = None,
        private: str = "",
        is_passing: bool = False,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.region = region
        self.private = private
        self.is_passing = is_passing

    @classmethod
    def of_refusal(cls, status: int, region: str | None, text: bytes) -> Self:
        """Interpret a reply that is no success, from its status, the region in its headers, and its text."""
        code, named = (found[1].decode() if (found := each.search(text)) else None for each in (_CODE, _REGION))
        if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
            message, code = "it redirects the request, as to a bucket in another region", _REDIRECTED
        else:
            origin = code or "without an S3 error code: check the store's address, and any proxy before it"
            message = f"HTTP {status} {origin}"
        is_passing = status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _BUSY or code == "RequestTimeout"
        return cls(message, code=code, region=region or named, is_passing=is_passing)

    @classmethod
    def of_settings(cls, error: Exception) -> Self:
        """Wrap an error of boto3. Its text stays private, as it may quote a credential process."""
        return cls(f"the AWS settings or credentials are not usable ({type(error).__name__})", private=str(error))

    @property
    def is_missing(self) -> bool:
        """Whether the object does not exist, or may not be read."""
        return self.code in _NOT_THERE

    @property
    def is_wrong_region(self) -> bool:
        """Whether the request may succeed in the bucket's own region."""
        return self.code in _WRONG_REGION

    @property
    def in_full(self) -> str:
        """The message with its private part."""
        return f"{self}: {self.private}" if self.private else str(self)
