# Each format is a static library, which its tests and fuzzers link alone.

# ---- Avro and JSON Schema: schema_registry_json


# ---- Protobuf: schema_registry_protobuf


# ---- the registry
