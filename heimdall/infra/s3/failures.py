"""Say why a request to S3 failed, without quoting the store's reply, which may repeat keys and session tokens."""

import re
from typing import Final, Self

DEAD_END: Final = "127.0.0.1:0"
"""An address at which nothing can listen. Redirects to other hosts are sent there."""
_STATUS: Final = re.compile(r"non-2xx status code: (\d{3})")
_CODE: Final = re.compile(r"<Code>([\w.]{1,64})</Code>")
_REGION: Final = re.compile(r"<Region>([\w-]{1,64})</Region>")
_REDIRECTED: Final = "it redirects the request, as to a bucket in another region"
_NOT_ASCII: Final = "the object's metadata or headers are not ASCII: store it with percent-encoded ones"
_WRONG_REGION: Final = frozenset({"AuthorizationHeaderMalformed", "IllegalLocationConstraintException"})
_NOT_THERE: Final = frozenset({"NoSuchKey", "NoSuchBucket", "AccessDenied"})
"""S3 error codes that are treated as a missing object.

S3 denies access to a missing key if the user lacks permission to list the bucket. A status without a code comes from
something else, such as a proxy, and says nothing about the object.
"""
_CAUSES: Final = {
    "BareRedirect": _REDIRECTED,
    DEAD_END: _REDIRECTED,
    "contained non UTF-8 characters": _NOT_ASCII,
    "InvalidLastModified": "its header Last-Modified is not an HTTP date",
    "NoContentRange": "its reply broke off, and could not be resumed",
    "MissingContentLength": "its reply has no Content-Length: check whether a proxy compresses or re-encodes replies",
    "CaUsedAsEndEntity": "its certificate is that of an authority (CA:TRUE): give it a server's certificate",
    "UnknownIssuer": "its certificate is from an unknown authority: name that authority's file in AWS_CA_BUNDLE",
    "NotValidForName": "its certificate is for another name",
    "InvalidCertificate": "its certificate is not valid",
    "Tunnel": "the proxy did not connect to it",
    "dns error": "its name was not found",
    "ConnectionRefused": "the connection was refused",
    "TimedOut": "it did not answer in time",
    "HttpError": "the connection failed",
}
"""What obstore's report of a request without a usable reply may contain, and what that means. The first match wins."""


class S3Error(Exception):
    """A request to S3 failed. The message may be shown to anybody.

    Attributes:
        code: S3's error code, such as `NoSuchKey`. It is None if the reply did not come from S3, or if none came.
        region: the bucket's region, if the reply names it.
        private: more about the cause, only for whoever runs the program.
    """

    def __init__(self, message: str, *, code: str | None = None, region: str | None = None, private: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.region = region
        self.private = private

    @classmethod
    def of_request(cls, error: Exception, key: str) -> Self:
        """Interpret an error of obstore, which has its status and its causes only as text."""
        # The key is removed, because whoever chose it could make it look like a reply.
        report = re.sub(rf'(?:location|path:?) "?{re.escape(key)}"?(?=[ :,])', "", str(error))
        if status := _STATUS.search(report):
            code, region = (found[1] if (found := each.search(report)) else None for each in (_CODE, _REGION))
            origin = code or "without an S3 error code: check the store's address, and any proxy before it"
            return cls(f"HTTP {status[1]} {origin}", code=code, region=region)
        cause = next((meaning for sign, meaning in _CAUSES.items() if sign in report), type(error).__name__)
        return cls(cause, private=report.partition("\n")[0])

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
        return self.code in _WRONG_REGION or str(self) == _REDIRECTED

    @property
    def in_full(self) -> str:
        """The message with its private part."""
        return f"{self}: {self.private}" if self.private else str(self)
