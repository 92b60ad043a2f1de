# The image of a StreamIt node:
#   docker build -t streamit .
#   docker run -p 127.0.0.1:9092:9092 -p '[::1]:9092:9092' -p 127.0.0.1:9090:9090 streamit \
#       --set plugins.metrics_prom.remote_records=true
# Without IPv6, leave out the second -p. That node has no login: without the addresses, other machines can use it.
# Kafka clients on the host connect to localhost:9092, those in other containers to port 29092. The console is at
# http://localhost:9090/, and the schema registry on port 8081. It reads Kafka's KAFKA_* variables. Options go to
# streamitd: --set PATH=VALUE. Other arguments are a command to run. See docs/guides/deploy.md.

FROM mambaorg/micromamba:2 AS micromamba

# Debian 13, because the mirror and the forwarder need librdkafka 2.6.1 for a SCRAM login to Kafka 4.
FROM debian:trixie-slim AS build
WORKDIR /src
# The tools and packages first: they change less often than the source.
COPY --from=micromamba /bin/micromamba /usr/local/bin/
COPY tools/install-deps.sh tools/packages.txt tools/toolchain.sh tools/
ENV PATH=/opt/streamit-tools/bin:/usr/local/bin:/usr/sbin:/usr/bin
RUN tools/install-deps.sh toolchain && tools/toolchain.sh install /opt/streamit-tools && tools/install-deps.sh build
COPY . .
RUN cmake -S . -B build -G Ninja && ninja -C build programs \
 && DESTDIR=/image cmake --install build --prefix /usr --strip \
 && rm -r /image/usr/lib/*.a /image/usr/lib/cmake /image/usr/lib/pkgconfig

FROM debian:trixie-slim
COPY tools/install-deps.sh tools/packages.txt /tmp/
# The packages bring 10 MB that no program loads: gRPC without TLS, its code generator, Brotli's encoder, and Expat for
# UTF-16. The layer would also get a copy of debconf's whole database.
RUN sed 's|/var/cache/debconf|/tmp|' /etc/debconf.conf > /tmp/debconf.conf \
 && DEBCONF_SYSTEMRC=/tmp/debconf.conf /tmp/install-deps.sh image \
 && rm -f /usr/lib/*/libgrpc_unsecure.so.* /usr/lib/*/libgrpc_plugin_support.so.* /usr/lib/*/libprotoc.so.* \
    /usr/lib/*/libbrotlienc.so.* /usr/lib/*/libexpatw.so.* \
 && rm -rf /tmp/* /var/lib/apt/lists/* /var/cache/apt/* /var/lib/dpkg/*-old /var/log/* \
 && groupadd --gid 10001 streamit \
 && useradd --uid 10001 --gid streamit --no-create-home --home-dir /var/lib/streamit --shell /usr/sbin/nologin streamit \
 && install -d -o streamit -g streamit -m 750 /var/lib/streamit
COPY --from=build /image/usr/bin/streamit /image/usr/bin/streamit-mirror /image/usr/bin/streamitd /usr/bin/
COPY --from=build /image/usr/lib/ /usr/lib/
COPY deploy/docker/compose.cfg deploy/docker/dev.cfg deploy/docker/streamit.cfg /etc/streamit/
COPY deploy/docker/entrypoint.sh deploy/docker/kafka-start.sh deploy/docker/streamit.cfg /usr/share/streamit/

# The scripts of Apache's and Confluent's images that Testcontainers calls.
RUN chmod 755 /usr/share/streamit/kafka-start.sh \
 && install -D /dev/null /etc/confluent/docker/bash-config \
 && install -D /dev/null /etc/confluent/docker/configure \
 && mkdir -p /etc/kafka/docker \
 && ln -s /usr/share/streamit/kafka-start.sh /etc/kafka/docker/run \
 && ln -s /usr/share/streamit/kafka-start.sh /etc/confluent/docker/run \
 && ln -s /usr/share/streamit/kafka-start.sh /etc/confluent/docker/launch

# A number, so that Kubernetes can check that it is not root.
USER 10001:10001
# The build leaves out a plugin whose library is missing. The image must not lack one that it needs.
RUN streamitd --config /etc/streamit/dev.cfg --check && streamitd --config /etc/streamit/streamit.cfg --check && streamit-mirror --version \
 && streamit plugin check /usr/lib/streamit/forwarder_kafka.so && streamit plugin check /usr/lib/streamit/forwarder_http.so \
 && streamit plugin check /usr/lib/streamit/serde.so && /usr/lib/streamit/schema_registry_protobuf --version \
 && /usr/lib/streamit/serde_worker --version
VOLUME /var/lib/streamit
EXPOSE 8080 8081 8082 8085 9090 9092 9094 29092
# From when its listeners accept, a working node touches this file every 2 s. That does not depend on ports, TLS or
# other nodes.
ENV STREAMIT_HEALTH_FILE=/dev/shm/streamit-health
HEALTHCHECK --interval=2s --timeout=5s --retries=10 --start-period=10m CMD ["sh", "-c", \
    "find \"$STREAMIT_HEALTH_FILE\" -newermt '10 seconds ago' | grep -q ."]
ENTRYPOINT ["sh", "/usr/share/streamit/entrypoint.sh"]
