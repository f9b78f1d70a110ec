"""Jobs: the control plane, and `iot-jobs-data` with a certificate and with a token."""

import json
from typing import Any

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from common import eventually
from iot import args, client, everything, forbidden, refused, signed_by
from mqtt import Client

DOCUMENT = '{ "operation": "install", "version": 2 }'
INVALID, UNKNOWN, TRANSITION = "InvalidRequestException", "ResourceNotFoundException", "InvalidStateTransitionException"

with_certificate = Config(client_cert=(args.cert, args.key))
device = boto3.client("iot-jobs-data", config=with_certificate.merge(Config(signature_version=UNSIGNED)))
gateway = boto3.client("iot-jobs-data")
door = client.create_thing(thingName="door-9", thingTypeName="door")["thingArn"]
lamp = client.create_thing(thingName="lamp-1")["thingArn"]
house = client.create_thing_group(thingGroupName="house")["thingGroupArn"]
client.create_thing_group(thingGroupName="hall", parentGroupName="house")
client.add_thing_to_thing_group(thingName="lamp-1", thingGroupName="hall")


def job(name: str) -> dict[str, Any]:
    return client.describe_job(jobId=name)["job"]


def jobs(**wanted: str) -> list[str]:
    return [one["jobId"] for one in everything("list_jobs", "jobs", **wanted)]


def things(name: str, **wanted: str) -> list[str]:
    return [one["thingArn"] for one in everything("list_job_executions_for_job", "executionSummaries", jobId=name, **wanted)]


def reaches(name: str, status: str, arns: list[str]) -> None:
    eventually(f"{name} is {status} on {arns}", lambda: things(name, status=status) == arns)


def a_job_runs_to_its_end() -> None:
    client.update_event_configurations(eventConfigurations={"JOB": {"Enabled": True}, "JOB_EXECUTION": {"Enabled": True}})
    listener = Client(args.mqtt, "listener")
    listener.subscribe("$aws/events/job/#")
    listener.subscribe("$aws/events/jobExecution/#")
    retry = {"criteriaList": [{"failureType": "FAILED", "numberOfRetries": 1}]}
    client.create_job(jobId="firmware", targets=[door, house], document=DOCUMENT, jobExecutionsRetryConfig=retry)
    reaches("firmware", "QUEUED", [door, lamp])
    assert job("firmware")["targets"] == [door, house]
    assert client.get_job_document(jobId="firmware")["document"] == DOCUMENT
    refused("ResourceAlreadyExistsException", client.create_job, jobId="firmware", targets=[door], document="{}")
    refused(INVALID, client.associate_targets_with_job, jobId="firmware", targets=[lamp])

    own = {"thingName": "door-9", "jobId": "firmware"}
    assert [one["jobId"] for one in device.get_pending_job_executions(thingName="door-9")["queuedJobs"]] == ["firmware"]
    assert "jobDocument" not in device.describe_job_execution(thingName="door-9", jobId="$next", includeJobDocument=False)["execution"]
    begun = device.start_next_pending_job_execution(thingName="door-9", statusDetails={"step": "1"}, stepTimeoutInMinutes=5)
    assert json.loads(begun["execution"]["jobDocument"]) == json.loads(DOCUMENT)
    # The data plane and control plane operations share one URL path.
    assert gateway.describe_job_execution(**own)["execution"]["statusDetails"] == {"step": "1"}
    seen = boto3.client("iot", config=with_certificate).describe_job_execution(**own)["execution"]
    assert seen["statusDetails"] == {"detailsMap": {"step": "1"}} and 0 < seen["approximateSecondsBeforeTimedOut"] <= 300, seen
    stale = refused("ClientError", device.update_job_execution, status="SUCCEEDED", expectedVersion=1, **own)
    assert stale["Error"]["Code"] == "VersionConflictException", stale
    done = device.update_job_execution(status="SUCCEEDED", expectedVersion=2, includeJobExecutionState=True, **own)
    assert done["executionState"]["status"] == "SUCCEEDED"
    listener.receive("$aws/events/jobExecution/firmware/succeeded")
    refused(TRANSITION, device.update_job_execution, status="FAILED", **own)
    refused("TerminalStateException", device.describe_job_execution, **own)
    assert "execution" not in device.start_next_pending_job_execution(thingName="door-9")

    gateway.update_job_execution(thingName="lamp-1", jobId="firmware", status="FAILED")
    reaches("firmware", "QUEUED", [lamp])
    [again] = everything("list_job_executions_for_thing", "executionSummaries", thingName="lamp-1")
    assert (again["jobId"], again["jobExecutionSummary"]["retryAttempt"]) == ("firmware", 1), again
    gateway.update_job_execution(thingName="lamp-1", jobId="firmware", status="REJECTED")
    listener.receive("$aws/events/job/firmware/completed")
    eventually("the job is completed", lambda: job("firmware")["status"] == "COMPLETED")
    counts = job("firmware")["jobProcessDetails"]
    assert (counts["numberOfSucceededThings"], counts["numberOfRejectedThings"]) == (1, 1), counts
    refused(INVALID, client.cancel_job, jobId="firmware")
    refused(INVALID, client.update_job, jobId="firmware", description="late")
    listener.close()


def a_continuous_job_grows_and_is_canceled() -> None:
    client.create_job(jobId="patrol", targets=[house], document="{}", targetSelection="CONTINUOUS")
    client.associate_targets_with_job(jobId="patrol", targets=[door])
    reaches("patrol", "QUEUED", [door, lamp])
    for thing in ("door-9", "lamp-1"):
        gateway.start_next_pending_job_execution(thingName=thing)
    own = {"thingName": "door-9", "jobId": "patrol"}
    refused(TRANSITION, client.delete_job, jobId="patrol")
    refused(TRANSITION, client.delete_job_execution, executionNumber=1, **own)
    refused(TRANSITION, client.cancel_job_execution, **own)
    refused("VersionConflictException", client.cancel_job_execution, force=True, expectedVersion=9, **own)
    client.cancel_job_execution(force=True, statusDetails={"why": "wrong door"}, **own)
    assert client.describe_job_execution(**own)["execution"]["forceCanceled"]
    client.cancel_job(jobId="patrol", force=True, reasonCode="ENOUGH", comment="seen it all")
    reaches("patrol", "CANCELED", [door, lamp])
    assert job("patrol").items() >= {"status": "CANCELED", "forceCanceled": True, "reasonCode": "ENOUGH", "comment": "seen it all"}.items()
    refused(UNKNOWN, client.delete_job_execution, executionNumber=2, **own)
    client.delete_job_execution(executionNumber=1, **own)
    refused(UNKNOWN, client.describe_job_execution, **own)


def settings_come_back_as_they_were_given() -> None:
    growth = {"baseRatePerMinute": 5, "incrementFactor": 1.5, "rateIncreaseCriteria": {"numberOfNotifiedThings": 10}}
    rule = {"failureType": "TIMED_OUT", "action": "CANCEL", "thresholdPercentage": 12.5, "minNumberOfExecutedThings": 8}
    settings = {
        "description": "at night",
        "jobExecutionsRolloutConfig": {"maximumPerMinute": 50, "exponentialRate": growth},
        "abortConfig": {"criteriaList": [rule, {**rule, "failureType": "ALL"}]},
        "timeoutConfig": {"inProgressTimeoutInMinutes": 30},
        "jobExecutionsRetryConfig": {"criteriaList": [{"failureType": "ALL", "numberOfRetries": 3}]},
        "schedulingConfig": {
            "startTime": "2090-01-01T10:00",
            "endTime": "2090-02-01T10:00",
            "endBehavior": "CANCEL",
            "maintenanceWindows": [{"startTime": "cron(30 22 ? * MON,SAT *)", "durationInMinutes": 90}],
        },
    }
    arn = client.create_job(jobId="later", targets=[door], document="{}", tags=[{"Key": "a", "Value": "1"}], **settings)["jobArn"]
    assert job("later").items() >= settings.items(), job("later")
    faster = {"jobExecutionsRolloutConfig": {"maximumPerMinute": 70}}
    client.update_job(jobId="later", **faster)
    assert job("later").items() >= (settings | faster).items(), job("later")
    client.tag_resource(resourceArn=arn, tags=[{"Key": "b", "Value": "2"}])
    assert [tag["Key"] for tag in client.list_tags_for_resource(resourceArn=arn)["tags"]] == ["a", "b"]


def lists_are_filtered_and_begin_with_the_newest() -> None:
    client.create_job(jobId="apart", targets=[door], document="{}", namespaceId="aws-gg-deployment")
    reaches("apart", "QUEUED", [door])
    assert device.get_pending_job_executions(thingName="door-9")["queuedJobs"] == []
    assert jobs() == ["later", "patrol", "firmware"]
    assert jobs(namespaceId="aws-gg-deployment") == ["apart"]
    assert jobs(status="SCHEDULED") == ["later"]
    assert jobs(thingGroupName="house", targetSelection="SNAPSHOT") == ["firmware"]
    refused(INVALID, client.list_jobs, status="DONE")
    refused(INVALID, client.list_jobs, nextToken="x")
    refused(INVALID, client.list_job_executions_for_job, jobId="firmware", status="DONE")


def what_would_not_work_is_refused() -> None:
    good = {"jobId": "wrong", "targets": [door], "document": "{}"}
    for wrong in [
        {"jobId": "a.b"},
        {"document": "["},
        {"document": '{"url": "${aws:iot:s3-presigned-url:firmware}"}'},
        {"documentSource": "s3://bucket/job.json"},
        {"targets": ["door-9"]},
        {"targetSelection": "SOME"},
        {"timeoutConfig": {"inProgressTimeoutInMinutes": 10081}},
        {"schedulingConfig": {"maintenanceWindows": [{"startTime": "cron(0 1 15 * ? *)", "durationInMinutes": 30}]}},
    ]:
        refused(INVALID, client.create_job, **good | wrong)
    for missing in (door + "0", house + "0"):
        refused(UNKNOWN, client.create_job, **good | {"targets": [missing]})


def rights_hold() -> None:
    viewer, doors = signed_by("viewer"), signed_by("doors")
    viewer.describe_job(jobId="firmware")
    for other in (viewer, doors):
        forbidden(other.create_job, jobId="theirs", targets=[house], document="{}")
        forbidden(other.cancel_job, jobId="later")
        forbidden(other.delete_job, jobId="later")
    forbidden(viewer.cancel_job_execution, thingName="door-9", jobId="apart")
    doors.describe_job_execution(thingName="door-9", jobId="firmware")
    refused(UNKNOWN, doors.describe_job_execution, thingName="lamp-1", jobId="firmware")
    forbidden(signed_by("viewer", "iot-jobs-data").start_next_pending_job_execution, thingName="door-9")
    forbidden(device.get_pending_job_executions, thingName="lamp-1")
    nobody = boto3.client("iot-jobs-data", config=Config(signature_version=UNSIGNED))
    assert refused("ClientError", nobody.get_pending_job_executions, thingName="door-9")["ResponseMetadata"]["HTTPStatusCode"] == 403


a_job_runs_to_its_end()
a_continuous_job_grows_and_is_canceled()
settings_come_back_as_they_were_given()
lists_are_filtered_and_begin_with_the_newest()
what_would_not_work_is_refused()
rights_hold()
client.delete_job(jobId="firmware")
client.delete_job(jobId="apart", force=True)
refused(UNKNOWN, client.delete_job, jobId="apart")
print("ok")
