version: v1
deployment: mosquitto
services:
  mosquitto:
    image: {name: eclipse-mosquitto:2}
    files:
      - target: /mosquitto/config/mosquitto.conf
        content: |
          listener 1883
          allow_anonymous true
          persistence true
          persistence_location /mosquitto/data/
          autosave_on_changes true
          autosave_interval 1
        mode: "0444"
    endpoints:
      - {name: tcp-1883, protocol: tcp, port: 1883, expose: public, listen: 1883}
    volumes:
      - {name: data, target: /mosquitto/data}
    backup: {}
