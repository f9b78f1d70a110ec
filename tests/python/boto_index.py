"""The fleet index, over the control plane."""

from iot import client, refused

for number in range(5):
    attributes = {"attributes": {"floor": str(number % 2), "model": f"X{number}"}}
    kind = "lamp" if number < 4 else "door"
    client.create_thing(thingName=f"thing-{number}", thingTypeName=kind, attributePayload=attributes)

# Setup scripts enable the index and wait until it is ready.
modes = {"thingIndexingMode": "REGISTRY_AND_SHADOW", "thingConnectivityIndexingMode": "STATUS"}
client.update_indexing_configuration(thingIndexingConfiguration=modes)
assert client.describe_index(indexName="AWS_Things")["indexStatus"] == "ACTIVE"
assert client.list_indices()["indexNames"] == ["AWS_Things"]
holds = client.get_indexing_configuration()["thingIndexingConfiguration"]
assert holds["thingIndexingMode"] == "REGISTRY", holds
refused("ResourceNotFoundException", client.describe_index, indexName="AWS_ThingGroups")


def found(query):
    things, more = [], {}
    while True:
        page = client.search_index(queryString=query, maxResults=2, **more)
        things += page["things"]
        if "nextToken" not in page:
            return things
        more = {"nextToken": page["nextToken"]}


lamps = found("thingTypeName:lamp AND attributes.model:x* AND NOT thingName:thing-0")
assert [thing["thingName"] for thing in lamps] == ["thing-1", "thing-2", "thing-3"], lamps
assert lamps[0]["attributes"] == {"floor": "1", "model": "X1"}, lamps
assert lamps[0]["connectivity"] == {"connected": False}, lamps
assert lamps[0]["thingId"] == client.describe_thing(thingName="thing-1")["thingId"]
client.delete_thing(thingName="thing-1")
assert len(found("thingTypeName:lamp")) == 3, "what is gone is not found"
shadows = refused("InvalidQueryException", client.search_index, queryString="shadow.reported.a:1")
assert "shadow.reported.a" in shadows["Error"]["Message"], shadows

floors = {"queryString": "*", "aggregationField": "attributes.floor"}
statistics = client.get_statistics(**floors)["statistics"]
assert (statistics["count"], statistics["sum"], statistics["maximum"]) == (4, 1.0, 1.0), statistics
assert client.get_statistics(queryString="thingTypeName:lamp")["statistics"]["average"] == 1.0
assert client.get_cardinality(**floors)["cardinality"] == 2
percentiles = client.get_percentiles(percents=[50, 99], **floors)["percentiles"]
assert [one["value"] for one in percentiles] == [0.0, 1.0], percentiles
terms = {"termsAggregation": {"maxBuckets": 1}}
buckets = client.get_buckets_aggregation(bucketsAggregationType=terms, **floors)
assert buckets["totalCount"] == 4 and buckets["buckets"] == [{"keyValue": "0", "count": 3}], buckets
refused(
    "InvalidAggregationException",
    client.get_percentiles,
    queryString="*",
    aggregationField="attributes.model",
)
print("ok")
