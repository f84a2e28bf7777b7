# One server with one drive. See docs/how-to/containers.md.
name: cairn

services:
  cairn:
    image: cairn:0.4.0
    build:
      context: ../../..
      dockerfile: deploy/Dockerfile
    # The image is not published, so a registry could only return another project's image of this name.
    pull_policy: never
    environment:
      # Without these two, the server generates a root key: `docker compose exec cairn cairn env` prints it.
      CAIRN_ROOT_ACCESS_KEY: ${CAIRN_ROOT_ACCESS_KEY:-${MINIO_ROOT_USER:-}}
      CAIRN_ROOT_SECRET_KEY: ${CAIRN_ROOT_SECRET_KEY:-${MINIO_ROOT_PASSWORD:-}}
      CAIRN_DEFAULT_BUCKETS: ${CAIRN_DEFAULT_BUCKETS:-}
      # Required if browsers open the console by a host name other than localhost.
      CAIRN_CONSOLE_URL: ${CAIRN_CONSOLE_URL:-}
    ports:
      - "9000:9000" # S3
      - "9100:9100" # console
    volumes:
      - data:/data
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 60s

volumes:
  data:
