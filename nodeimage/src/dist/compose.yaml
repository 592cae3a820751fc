# Three masters and two workers. The page "In a container" of the documentation has the steps.
# Nodes find each other by name, so their addresses may change.

x-node: &node
  image: ${KONTIKI_IMAGE:-localhost/kontiki:latest}
  privileged: true
  restart: unless-stopped
  # Pods get their grace periods.
  stop_grace_period: 3m

x-first-master: &first-master
  <<: *node
  command: >-
    server --cluster-init-master-token ${MASTER_TOKEN} --cluster-init-worker-token ${WORKER_TOKEN}
    --store-peers master-1,master-2,master-3

x-master: &master
  <<: *node
  environment:
    KONTIKI_TOKEN: ${MASTER_TOKEN:?put MASTER_TOKEN into .env}
  command: >-
    join master-1:6443 master-2:6443 master-3:6443 --server --wait
    --discovery-token-unsafe-skip-ca-verification
    --store-peers master-1,master-2,master-3

x-worker: &worker
  <<: *node
  environment:
    KONTIKI_TOKEN: ${WORKER_TOKEN:?put WORKER_TOKEN into .env}
  command: >-
    join master-1:6443 master-2:6443 master-3:6443 --discovery-token-unsafe-skip-ca-verification

services:
  master-1:
    # To replace this master, change *first-master to *master.
    <<: *first-master
    hostname: master-1
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["master-1:/var"]
  master-2:
    <<: *master
    hostname: master-2
    ports: ["127.0.0.1:6444:6443"]
    volumes: ["master-2:/var"]
  master-3:
    <<: *master
    hostname: master-3
    ports: ["127.0.0.1:6445:6443"]
    volumes: ["master-3:/var"]
  worker-1:
    <<: *worker
    hostname: worker-1
    # The port of Ingresses.
    ports: ["127.0.0.1:8080:80"]
    volumes: ["worker-1:/var", "/lib/modules:/lib/modules:ro"]
  worker-2:
    <<: *worker
    hostname: worker-2
    volumes: ["worker-2:/var", "/lib/modules:/lib/modules:ro"]

volumes:
  master-1:
  master-2:
  master-3:
  worker-1:
  worker-2:
