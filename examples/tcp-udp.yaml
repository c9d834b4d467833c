# TCP and UDP endpoints: an echo service that uses both protocols on the same port.
#
#   devctl run examples/tcp-udp.yaml        start a temporary node with it, until Ctrl-C
#   echo hello | nc -q1 127.0.0.1 7007
#   echo hello | nc -u -w1 127.0.0.1 7007
#
# A TCP connection stays with its replica until it is closed. The UDP datagrams of a client go to the same replica until
# there were none for `timeouts.idle`. Other containers of the deployment reach the service as `echo`, port 7000.

version: v1
deployment: my-echo

services:
  echo:
    image:
      name: 127.0.0.1:3675/zlayer/echo:v1
    command:
      args:
        - -c
        - |
          import socket, threading

          def serve(connection):
              with connection:
                  while found := connection.recv(65536):
                      connection.sendall(found)

          def datagrams():
              with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as here:
                  here.bind(("::", 7000))
                  while True:
                      here.sendto(*here.recvfrom(65536))

          threading.Thread(target=datagrams, daemon=True).start()
          with socket.create_server(("::", 7000), family=socket.AF_INET6, dualstack_ipv6=True) as here:
              while True:
                  threading.Thread(target=serve, args=here.accept()[:1], daemon=True).start()

    endpoints:
      - name: tcp
        protocol: tcp
        port: 7000 # on which the container listens
        expose: public
        listen: 7007 # the port at the node's addresses; default: the same as `port`
        timeouts: { idle: 10m } # closes quiet connections; by default they stay open
      - name: udp
        protocol: udp
        port: 7000
        expose: public
        listen: 7007 # no conflict: tcp and udp have separate ports
        timeouts: { idle: 30s }

    scale:
      mode: fixed
      replicas: 2
