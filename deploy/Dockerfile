# A minimal non-root image with only the static binary. Build it from the repository root:
#
#   docker build -f deploy/Dockerfile -t confman .
FROM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -o /out/confman . && mkdir /out/data
# Default configuration: a single node that generates its own admin key.
RUN echo '{"Cluster": {"Nodes": [{"Id": "node1", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}], "Listen": "0.0.0.0"}}' >/out/confman.json

FROM scratch
COPY --from=build /out/confman /usr/local/bin/confman
COPY --from=build /out/confman.json /etc/confman/confman.json
# A new volume inherits this directory's owner.
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
VOLUME /data
EXPOSE 5000 5001
ENTRYPOINT ["/usr/local/bin/confman", "-config", "/etc/confman/confman.json", "-data", "/data"]
