"""Sends a generated request, and reads the node's decision from the response."""

import base64
import hashlib
from functools import partial
from urllib.parse import urlencode
from xml.etree import ElementTree

POLICY_WRITES = ("PutBucketPolicy", "DeleteBucketPolicy")
DENIALS = ("AccessDenied", "MethodNotAllowed", None)  # a HEAD response has no error code


def is_allowed(deployment, request):
    """Fails on any response other than a success or a denial, so that a broken request cannot pass as denied."""
    access = request.needs[0]
    response = _send(deployment.server, deployment.credentials[request.caller], request)
    if response.status >= 300:
        is_denial = response.status in (403, 405) and response.field("Code") in DENIALS
        is_invalid = response.status in (400, 403) and request.caller.state != "active"
        assert is_denial or is_invalid, (
            f"{request.operation} of {access.resource} by {request.caller}: {response}"
        )
        return False
    if request.operation == "DeleteBucketPolicy":
        deployment.save(access.target.policy)
    if request.operation == "DeleteObjects":
        (result,) = (
            each
            for each in ElementTree.fromstring(response.body)
            if each.findtext("{*}Key") == access.key
        )
        assert result.findtext("{*}Code") in (None, "AccessDenied"), response
        return result.tag.endswith("Deleted")
    return True


def _send(server, credentials, request):
    access = request.needs[0]
    target, context = access.target, access.context
    s3, query = partial(server.s3, credentials), partial(server.query, credentials)
    path = f"/{target.name}/{access.key}".rstrip("/")
    match request.operation:
        case "GetObject":
            return s3("GET", path)
        case "HeadObject":
            return s3("HEAD", path)
        case "PutObject":
            return s3("PUT", path, b"data")
        case "DeleteObject":
            return s3("DELETE", path)
        case "CopyObject":
            source = request.needs[1]
            headers = {
                "x-amz-copy-source": f"{source.target.name}/{source.key}",
                "x-amz-tagging-directive": "REPLACE",  # copying tags would need further permissions
            }
            return s3("PUT", path, headers=headers)
        case "DeleteObjects":
            keys = sorted([access.key, *request.other_keys])
            objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
            body = f"<Delete>{objects}</Delete>".encode()
            digest = base64.b64encode(hashlib.md5(body).digest()).decode()
            return s3("POST", f"/{target.name}?delete", body, {"Content-MD5": digest})
        case "ListObjectsV2":
            return s3(
                "GET", f"{path}?{urlencode({'list-type': 2, 'prefix': context['s3:prefix']})}"
            )
        case "GetBucketPolicy":
            return s3("GET", f"{path}?policy")
        case "PutBucketPolicy":
            return s3("PUT", f"{path}?policy", target.policy.text.encode())
        case "DeleteBucketPolicy":
            return s3("DELETE", f"{path}?policy")
        case "AssumeRole":
            return query(
                "sts",
                "AssumeRole",
                RoleArn=target.arn,
                RoleSessionName=context["sts:RoleSessionName"],
                ExternalId=context["sts:ExternalId"],
            )
        case "UntagUser":
            return query("iam", "UntagUser", UserName=target.name, **{"TagKeys.member.1": "unused"})
        case _:
            return query("iam", request.operation, UserName=target.name)
