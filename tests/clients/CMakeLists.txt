# Other programs read what a node wrote. The tests with the label `extra` need more than Debian has.
streamit_scripts(clients kafka_python LABELS integration clients)
streamit_scripts(clients mqtt_defaults LABELS integration clients)
streamit_scripts(clients receivers LABELS integration clients release)
streamit_scripts(clients avro_verdicts fastavro go kafka_tool live_page mqtt_js node rest_proxy LABELS integration clients extra)
streamit_scripts(clients schema_clients LABELS integration clients extra TIMEOUT 1800)
