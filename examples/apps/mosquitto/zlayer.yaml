version: v1
deployment: mosquitto
services:
  mosquitto:
    image: {name: eclipse-mosquitto:2}
    endpoints:
      # config/mosquitto.conf admits everybody: add a `password_file` there.
      - {name: tcp-1883, protocol: tcp, port: 1883, expose: public, listen: 1883}
    volumes:
      - {source: ./config, target: /mosquitto/config}
      - {name: data, target: /mosquitto/data}
      - {name: log, target: /mosquitto/log}
    backup: {}
