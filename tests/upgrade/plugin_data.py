"""What plugins store in a data folder, from version 0.6.0 on: schemas, retained messages, and the position of a
forwarder. Their formats are the plugins' own, although the broker keeps them in topics."""

import contextlib
import json

import forwarder_case
import harness
import mqtt_case
import mqtt_wire
import registry_case
from registry_case import Api, record

TOPICS = "_schemas", mqtt_case.RETAINED_TOPIC
INSTANCES = registry_case.instances() + mqtt_case.instances()

JSON_SCHEMA = json.dumps({"type": "object", "properties": {"total": {"type": "number"}}, "additionalProperties": False})
MONEY = 'syntax = "proto3"; message Money { int64 cents = 1; }'
ORDER = 'syntax = "proto3"; import "money.proto"; message Order { Money total = 1; }'
REFERENCES = [{"name": "money.proto", "subject": "money", "version": 1}]


def _schemas(api):
    """The id and the text of each version, and the settings. Later versions may add other members to a response."""
    versions = {}
    for subject in api.get("/subjects?deleted=true"):
        live = api.get(f"/subjects/{subject}/versions")
        for number in api.get(f"/subjects/{subject}/versions?deleted=true"):
            row = api.get(f"/subjects/{subject}/versions/{number}?deleted=true")
            versions[f"{subject}/{number}"] = [row["id"], row["schema"], row.get("references"), number in live]
    return [versions, api.get("/config/avro")["compatibilityLevel"], api.get("/mode/json")["mode"]]


def _register(api):
    """Returns the ids. A schema that is registered already must keep its id."""
    return [
        api.register("avro", record(a="int", b=("int", 0))),
        api.register("money", MONEY, schemaType="PROTOBUF"),
        api.register("order", ORDER, schemaType="PROTOBUF", references=REFERENCES),
    ]


def _mqtt(node):
    client = mqtt_wire.Connection(node.listeners["transport_tcp"])
    assert client.ask(mqtt_wire.connect(), 4) == mqtt_wire.ACCEPTED
    return contextlib.closing(client)


def _retain(node, name, value):
    with _mqtt(node) as client:
        assert client.ask(mqtt_wire.publish(name, value.encode(), 1, mqtt_wire.RETAIN), 4) == mqtt_wire.puback(1)


def _retained(node):
    found = {}
    with _mqtt(node) as client:
        assert client.next(mqtt_wire.subscribe("devices/#"))[0] == mqtt_wire.SUBACK
        client.socket.sendall(mqtt_wire.PING)
        while (packet := client.next())[0] != mqtt_wire.PONG[0]:
            end = 2 + int.from_bytes(packet[1][:2], "big")
            found[packet[1][2:end].decode()] = packet[1][end:].decode()
    return found


def write(case, node):
    """`case` is the test, and `node` has INSTANCES. Returns what the other functions get as `written`."""
    with Api(node) as api:
        api.register("avro", record(a="int"))
        ids = _register(api)
        api.register("json", JSON_SCHEMA, schemaType="JSON")
        api.ok("DELETE", "/subjects/avro/versions/1")
        api.ok("PUT", "/config/avro", {"compatibility": "FULL"})
        api.ok("PUT", "/mode/json", {"mode": "READONLY"})

        highest_id = api.register("gone", record("Gone"))
        api.purge("gone")
        schemas = _schemas(api)

    case.cli(node, "topic", "create", "devices", "--partitions=1", "--config=retention.ms=-1")
    for name, value in ("hall", "old"), ("hall", "21.5"), ("door", "open"), ("roof", "cleared"), ("roof", ""):
        _retain(node, f"devices/{name}", value)

    retained = {"devices/hall": "21.5", "devices/door": "open"}
    return {"schemas": schemas, "ids": ids, "highest_id": highest_id, "retained": retained}


def check(case, node, written):
    with Api(node) as api:
        case.assertEqual(_schemas(api), written["schemas"])
        case.assertEqual(_register(api), written["ids"])
    case.assertEqual(_retained(node), written["retained"])


def write_on(case, node, written):
    """New schemas are compared with the stored ones, and get new ids. `written` then has the additions too."""
    with Api(node) as api:
        changed = MONEY.replace("int64", "string")
        case.assertEqual(api.refusal("money", changed, schemaType="PROTOBUF")["error_code"], 409)
        for row in api.get("/schemas?deleted=true"):  # 0.6.0 has stored no GUIDs
            case.assertEqual(api.get(f"/schemas/guids/{row['guid']}/ids"), [{"context": ".", "id": row["id"]}])
        case.assertGreater(api.register("later", record("Later")), written["highest_id"])
        written["schemas"] = _schemas(api)

    _retain(node, "devices/door", "closed")
    written["retained"]["devices/door"] = "closed"


def start_centre(case):
    """Returns a new node, and the instance of a forwarder that sends the topic `sales` to it."""
    centre = case.node(f"centre{len(case.nodes)}").start()
    case.cli(centre, "topic", "create", "sales", "--partitions=1")
    return centre, forwarder_case.plugin(centre.kafka)


def forward(case, node, centre, value):
    """The centre gets a new record, but none that another centre has got before."""
    case.cli(node, "topic", "create", "sales", "--partitions=1", "--config=retention.ms=-1", "--if-not-exists")
    case.cli(node, "produce", "sales", data=value.encode())
    case.assertEqual(case.cli(centre, "consume", "sales", "--from=beginning", "--count=1").out, f"{value}\n")

    def lags():
        group = case.cli(node, "group", "describe", forwarder_case.GROUP, "--json").json
        return [row["lag"] for row in group["partitions"]]

    harness.until("the forwarder has committed", lambda: lags() == [0])
