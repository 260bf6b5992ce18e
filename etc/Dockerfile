# Build in a checkout: docker build -f etc/Dockerfile -t hypercache:0.8.0 .
# The container runs as a non-root user and writes only to /data, so its root file system can be read-only.
# Ports listen on localhost until you set HYPERCACHE_RESP_LISTEN and so on; etc/compose.yaml has a complete example.

FROM python:3.14-bookworm AS build
COPY . /src
RUN python -m venv /opt/hypercache
RUN /opt/hypercache/bin/pip install --no-cache-dir '/src[jwt,s3,search]'
# twistd writes its plug-in cache on first use, which a read-only file system would prevent.
RUN /opt/hypercache/bin/twistd --help

FROM python:3.14-slim-bookworm
LABEL org.opencontainers.image.title=HyperCache org.opencontainers.image.version=0.8.0
COPY --from=build /opt/hypercache /opt/hypercache
RUN install -d -o 10001 -g 10001 /data
ENV PATH=/opt/hypercache/bin:$PATH HYPERCACHE_NODE_DATA_DIR=/data GLIBC_TUNABLES=glibc.malloc.hugetlb=1
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 6379 7379 8379 9379 10379
HEALTHCHECK --interval=10s --start-period=60s CMD ["python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8379/health/ready')"]
# The kernel discards a signal for process 1 that is neither handled nor blocked. The node unblocks these once it handles them.
ENTRYPOINT ["env", "--block-signal=TERM,INT", "twistd", "-n", "--pidfile=", "hypercache"]
CMD ["node"]
