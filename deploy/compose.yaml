# Three members and the dashboard on one machine. See docs/guides/production.md.
name: conclave

x-conclave: &conclave
  image: conclave
  # Docker Hub's image of this name is not ours.
  pull_policy: never
  restart: unless-stopped
  user: "1000:1000"
  read_only: true
  # `conclave import -` copies its input there.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [cluster.secret]
  environment:
    CONCLAVE_SECRET_FILE: /run/secrets/cluster.secret
    CONCLAVE_URL: m1:2379,m2:2379,m3:2379

x-member: &member
  <<: *conclave
  entrypoint: [conclave, serve]
  command: [--peers, "m1,m2,m3", --data-dir, /var/lib/conclave/serve, --backup-dir, /var/backups/conclave]
  stop_grace_period: 30s
  healthcheck:
    # The image has no curl.
    test: [CMD, node, -e, "fetch('http://127.0.0.1:2381/readyz').then(({ ok }) => process.exit(ok ? 0 : 1))"]
    interval: 10s
    start_period: 60s

services:
  m1:
    <<: *member
    volumes: ["m1:/var/lib/conclave", "backups:/var/backups/conclave"]
  m2:
    <<: *member
    volumes: ["m2:/var/lib/conclave", "backups:/var/backups/conclave"]
  m3:
    <<: *member
    volumes: ["m3:/var/lib/conclave", "backups:/var/backups/conclave"]
  dashboard:
    <<: *conclave
    entrypoint: [conclave, ui]
    command: [--host, 0.0.0.0, --port, "2390"]
    # The dashboard has no TLS, so only this machine may reach it.
    ports: ["127.0.0.1:2390:2390"]
    depends_on:
      m1: { condition: service_healthy }

volumes:
  m1:
  m2:
  m3:
  backups:

secrets:
  cluster.secret:
    # Compose keeps the owner and mode of the file, so user 1000 must be able to read it.
    file: ./cluster.secret
