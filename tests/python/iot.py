"""boto3's iot client, unmodified and configured only through environment variables."""

import os
from typing import Any

from common import arguments

args = arguments()
os.environ.update(
    AWS_ENDPOINT_URL_IOT=f"https://{args.host}:{args.port}",
    AWS_ENDPOINT_URL_IOT_JOBS_DATA_PLANE=f"https://{args.host}:{args.port}",
    AWS_CA_BUNDLE=args.ca,
    AWS_REGION="eu-central-1",
    AWS_DEFAULT_REGION="eu-central-1",
    AWS_ACCESS_KEY_ID="boto",
    AWS_SECRET_ACCESS_KEY=args.token,
    AWS_SHARED_CREDENTIALS_FILE=os.path.join(os.path.dirname(args.ca), "..", "aws-credentials"),
    AWS_CONFIG_FILE=os.devnull,
    AWS_EC2_METADATA_DISABLED="true",
)

import boto3  # noqa: E402
from botocore.exceptions import ClientError  # noqa: E402

client = boto3.client("iot")


def refused(exception, call, **parameters):
    try:
        call(**parameters)
    except ClientError as error:
        assert isinstance(error, getattr(getattr(call, "__self__", client).exceptions, exception)), error
        return error.response
    raise AssertionError(f"{exception} was expected")


def signed_by(token: str, service: str = "iot") -> Any:
    """Returns a client with fewer permissions: `viewer` is read-only, and `doors` is scoped to the type `door`."""
    return boto3.client(service, aws_access_key_id=token, aws_secret_access_key=getattr(args, token))


def forbidden(call: Any, **parameters: Any) -> None:
    answer = refused("ClientError", call, **parameters)
    assert answer["Error"]["Code"] in ("UnauthorizedException", "ForbiddenException"), answer


def everything(call, member, **parameters):
    """Reads all pages with the smallest page size."""
    pages = client.get_paginator(call).paginate(PaginationConfig={"PageSize": 1}, **parameters)
    return [one for page in pages for one in page[member]]
