# The image of a StreamIt node:
#   docker build -t streamit .
#   docker run -p 8080:8080 -p 9092:9092 -v streamit:/var/lib/streamit streamit
# Arguments of `docker run` go to streamitd: --set PATH=VALUE. docs/guides/deploy.md tells more.

FROM debian:bookworm-slim AS build
WORKDIR /src
# The packages first: they change less often than the source.
COPY tools/install-deps.sh tools/packages.txt tools/
RUN tools/install-deps.sh build
COPY . .
RUN cmake -S . -B build -G Ninja && ninja -C build programs \
 && DESTDIR=/image cmake --install build --prefix /usr --strip

FROM debian:bookworm-slim
COPY tools/install-deps.sh tools/packages.txt /tmp/
RUN /tmp/install-deps.sh image \
 && rm -rf /tmp/* /var/lib/apt/lists/* /var/cache/apt/* /var/log/* \
 && groupadd --gid 10001 streamit \
 && useradd --uid 10001 --gid streamit --no-create-home --home-dir /var/lib/streamit --shell /usr/sbin/nologin streamit \
 && install -d -o streamit -g streamit -m 750 /var/lib/streamit
COPY --from=build /image/usr/bin/streamit /image/usr/bin/streamitd /usr/bin/
COPY --from=build /image/usr/lib/ /usr/lib/
COPY deploy/docker/streamit.cfg /etc/streamit/

# A number, so that Kubernetes can check that it is not root.
USER 10001:10001
VOLUME /var/lib/streamit
EXPOSE 8080 8081 8082 9090 9092 9094
# The process works. Whether the cluster does is /ready, which must not restart a container.
HEALTHCHECK --interval=2s --timeout=5s --retries=10 --start-period=30s CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/9090 && printf 'GET /live HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q '^HTTP/1.. 200 ' <&3"]
ENTRYPOINT ["streamitd", "--config", "/etc/streamit/streamit.cfg"]
