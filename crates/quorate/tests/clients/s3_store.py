"""A store with the interface of S3 and the empty bucket `backups`, until standard input ends. Prints its port.

After the line "damage", it stores files with one wrong byte. After "troubles", each of the troubles below happens again. From "away"
to "back", it breaks every connection. After "expire KEY", these credentials are refused. After "google", its lists are those of Google Cloud
Storage. Every line prints all names.

Like Amazon S3, it refuses a request with a header that should have been signed."""

import os
import re
import socket
import sys
from collections import Counter
from urllib.parse import parse_qs

os.environ |= {
    "AWS_ACCESS_KEY_ID": "key",
    "AWS_SECRET_ACCESS_KEY": "secret",
    "AWS_DEFAULT_REGION": "us-east-1",
    # One name in each answer to a list, so that clients have to ask again.
    "MOTO_S3_DEFAULT_MAX_KEYS": "1",
}

import boto3
from moto.moto_server.werkzeug_app import DomainDispatcherApplication
from moto.s3.models import FakeMultipart
from moto.server import ThreadedMotoServer

complete = FakeMultipart.complete


def complete_with_damage(self, parts):
    content, *rest = complete(self, parts)
    content[len(content) // 2] ^= 1
    return content, *rest


expired = set()
is_google = False


def as_google(chunks, start_response, status, headers):
    """Another namespace, other fields, and no storage class."""
    content = b"".join(chunks).decode()
    content = content.replace('xmlns="http://s3.amazonaws.com/doc/2006-03-01/"', "xmlns='http://doc.s3.amazonaws.com/2006-03-01'")
    content = re.sub("<StorageClass>.*?</StorageClass>", "", content)
    content = content.replace("<Size>", "<Generation>1763573194345500</Generation><MetaGeneration>1</MetaGeneration><Size>").encode()
    headers = [(name, value) for name, value in headers if name.lower() != "content-length"]
    start_response(status, headers + [("Content-Length", str(len(content)))])
    return [content]


# How often each trouble still happens.
troubles = Counter()
answer = DomainDispatcherApplication.__call__


def happens(trouble):
    troubles[trouble] -= 1
    return troubles[trouble] >= 0


def refuse(start_response, status, code, message="Please try again"):
    start_response(status, [("Content-Type", "application/xml")])
    return [f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()]


def has_unsigned_header(environ):
    """Whether a presigned request has a header that Amazon accepts only if the signature covers it."""
    signed = parse_qs(environ["QUERY_STRING"]).get("X-Amz-SignedHeaders")
    if signed is None:
        return False
    sent = {name.removeprefix("HTTP_").lower().replace("_", "-") for name in environ if name.startswith(("HTTP_", "CONTENT_TYPE"))}
    needed = {name for name in sent if name in ("host", "content-md5", "content-type") or name.startswith("x-amz-")}
    return not needed <= set(signed[0].split(";"))


def half(chunks):
    content = b"".join(chunks)
    yield content[: len(content) // 2]
    raise ConnectionResetError


def answer_with_troubles(self, environ, start_response):
    if troubles["away"]:
        # Without this, the client would wait for an answer.
        environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
        raise ConnectionResetError
    method, query = environ["REQUEST_METHOD"], environ["QUERY_STRING"]
    if has_unsigned_header(environ):
        return refuse(start_response, "403 Forbidden", "AccessDenied", "There were headers present in the request which were not signed")
    if method == "PUT" and "partNumber" in query:
        if "HTTP_CONTENT_MD5" not in environ and happens("without checksum"):
            return refuse(start_response, "400 Bad Request", "InvalidRequest")
        if happens("busy"):
            return refuse(start_response, "503 Slow Down", "SlowDown")
        if happens("timeout"):
            return refuse(start_response, "400 Bad Request", "RequestTimeout")
    if method == "POST" and "uploadId" in query and happens("late error"):
        return refuse(start_response, "200 OK", "InternalError")
    if any(f"X-Amz-Security-Token={key}&" in query for key in expired):
        return refuse(start_response, "400 Bad Request", "ExpiredToken")
    if is_google and "list-type=2" in query:
        begun = []
        chunks = answer(self, environ, lambda *begin: begun.extend(begin))
        return as_google(chunks, start_response, *begun[:2])
    if "HTTP_RANGE" in environ and happens("without ranges"):
        del environ["HTTP_RANGE"]
    chunks = answer(self, environ, start_response)
    is_file = environ["PATH_INFO"].endswith((".snap", ".log"))
    return half(chunks) if method == "GET" and is_file and happens("cut") else chunks


DomainDispatcherApplication.__call__ = answer_with_troubles
server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
host, port = server.get_host_and_port()
store = boto3.resource("s3", endpoint_url=f"http://{host}:{port}")
bucket = store.create_bucket(Bucket="backups")
print(port, flush=True)
for line in sys.stdin:
    if line == "damage\n":
        FakeMultipart.complete = complete_with_damage
    if line == "troubles\n":
        troubles.update({"without checksum": 1, "busy": 4, "timeout": 1, "late error": 1, "cut": 2, "without ranges": 1})
    if line.startswith("expire "):
        expired.add(line.split()[1])
    is_google = is_google or line == "google\n"
    troubles["away"] = 0
    names = [file.key for file in bucket.objects.all()] + [f"part of {part.key}" for part in bucket.multipart_uploads.all()]
    troubles["away"] = line == "away\n"
    print(" ".join(names), flush=True)
