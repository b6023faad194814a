# Three servers, for clients on any machine. HOST1 is the address of this machine, as clients reach it:
#   export HOST1=10.77.0.1 # every command of compose needs it
#   ./build packages && docker compose -f deploy/docker/compose.yaml build server1 # the image of all three
#   docker compose -f deploy/docker/compose.yaml up -d
# On three machines, set HOST1, HOST2 and HOST3 alike on all of them, and end the last command with `server1` on the first,
# `server2` on the second and `server3` on the third.
# Ports are published on these addresses alone; BIND is the machine's own address if clients use another one, or a name.
# New servers are open to whoever reaches them. Close the cluster before you load models:
#   docker compose -f deploy/docker/compose.yaml exec server1 tensorhold access init
# Access control is for ports 7070, 7170 and 7270. Whoever reaches 7071, 7171 or 7271 can change the log: have a firewall
# that works before Docker's rules let only these machines in, or turn TLS on.
x-server: &server
  image: tensorhold
  build:
    context: .
    additional_contexts: {packages: ../../dist}
  restart: unless-stopped
  stop_grace_period: 3m # every shard is flushed first
x-environment: &environment
  TENSORHOLD_SERVERS: ${HOST1:?is the address of this machine}:7070,${HOST2:-$HOST1}:7170,${HOST3:-$HOST1}:7270
  TENSORHOLD_MEMORY_BUDGET: 1GiB
  TENSORHOLD_TOKEN: # from the shell, if set: after `access init`, a server that lost its volume joins with an operator's
services:
  server1:
    <<: *server
    environment:
      <<: *environment
      TENSORHOLD_ADVERTISE: ${HOST1}:7070
    ports: ["${BIND:-${HOST1}}:7070:7070", "${BIND:-${HOST1}}:7071:7071"]
    volumes: ["data1:/var/lib/tensorhold"]
  server2:
    <<: *server
    environment:
      <<: *environment
      TENSORHOLD_ADVERTISE: ${HOST2:-$HOST1}:7170
      TENSORHOLD_LISTEN: 0.0.0.0:7170
      TENSORHOLD_RAFT_LISTEN: 0.0.0.0:7171
    ports: ["${BIND:-${HOST2:-$HOST1}}:7170:7170", "${BIND:-${HOST2:-$HOST1}}:7171:7171"]
    volumes: ["data2:/var/lib/tensorhold"]
  server3:
    <<: *server
    environment:
      <<: *environment
      TENSORHOLD_ADVERTISE: ${HOST3:-$HOST1}:7270
      TENSORHOLD_LISTEN: 0.0.0.0:7270
      TENSORHOLD_RAFT_LISTEN: 0.0.0.0:7271
    ports: ["${BIND:-${HOST3:-$HOST1}}:7270:7270", "${BIND:-${HOST3:-$HOST1}}:7271:7271"]
    volumes: ["data3:/var/lib/tensorhold"]
volumes: {data1: {}, data2: {}, data3: {}}
