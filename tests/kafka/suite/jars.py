"""The class paths of Kafka's tests. Maven fetches each of them once into the build folder."""

import glob
import os

import kafka_java

NEWEST = "4.4.0"
# JUnit and Log4j have the versions that Kafka's jars are built for.
TOOLS = (
    "org.junit.jupiter:junit-jupiter:5.14.4",
    "org.junit.jupiter:junit-jupiter-api:5.14.4",
    "org.junit.platform:junit-platform-commons:1.14.4",
    "org.junit.platform:junit-platform-launcher:1.14.4",
    "org.mockito:mockito-junit-jupiter:5.25.0",
    "org.hamcrest:hamcrest:3.0",
    "org.bouncycastle:bcpkix-jdk18on:1.87",
    "org.javassist:javassist:3.33.0-GA",
    "org.apache.logging.log4j:log4j-core:2.25.5",
)

# For each version: ARTIFACT or ARTIFACT:CLASSIFIER. The older ones have tests that are not published with 4.4.
KAFKA = {
    NEWEST: """
        kafka_2.13:test kafka_2.13 kafka-server:test kafka-server:test-fixtures kafka-tools:test kafka-tools
        connect-runtime:test connect-runtime:test-fixtures connect-runtime kafka-streams
        kafka-clients:test kafka-clients:test-fixtures kafka-server-common:test kafka-server-common:test-fixtures
        kafka-group-coordinator:test-fixtures kafka-test-common-runtime kafka-test-common-internal-api
    """,
    "4.0.2": """
        kafka_2.13:test kafka_2.13 kafka-clients:test kafka-server-common:test
        kafka-test-common-runtime kafka-test-common-internal-api
    """,
    "3.9.1": """
        kafka-streams:test kafka-streams kafka-streams-test-utils kafka-tools
        kafka_2.13:test kafka_2.13 kafka-clients:test kafka-server-common:test
    """,
}


def fetch(version):
    """The paths of all jars that the tests of this version need."""
    coordinates = []
    for name in KAFKA[version].split():
        artifact, *classifier = name.split(":")
        coordinates.append(":".join(["org.apache.kafka", artifact, version, *classifier]))

    return sorted(glob.glob(os.path.join(kafka_java.fetched(*coordinates, *TOOLS), "*.jar")))
