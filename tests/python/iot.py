"""boto3's iot client, unmodified: all that it knows of us is in its environment."""

import os

from common import arguments

args = arguments()
os.environ.update(
    AWS_ENDPOINT_URL_IOT=f"https://{args.host}:{args.port}",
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
        assert isinstance(error, getattr(client.exceptions, exception)), error
        return error.response
    raise AssertionError(f"{exception} was expected")


def everything(call, member, **parameters):
    """All pages, each as small as can be."""
    pages = client.get_paginator(call).paginate(PaginationConfig={"PageSize": 1}, **parameters)
    return [one for page in pages for one in page[member]]
