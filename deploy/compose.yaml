# One server for development and tests, at redis://127.0.0.1:6379. It has no password and no TLS, so only this
# machine may reach its port. docs/guides/install.md says how to load the image.
services:
  quorate:
    image: quorate:0.6.0
    # No registry has this image, and a stranger's image could have its name.
    pull_policy: never
    command: serve --id 1 --peers 1=127.0.0.1:7379 --listen 0.0.0.0:6379 --plain-clients --no-passwords
    ports:
      - 127.0.0.1:6379:6379
    healthcheck:
      test: [CMD, quorate, status, --servers, "127.0.0.1:6379"]
      interval: 2s
      retries: 30
