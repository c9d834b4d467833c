write_shop v1 'scale: {mode: fixed, replicas: 1}'; zlayer deploy shop.yaml
zlayer scale shop/web 3; zlayer stop shop; see page /version -o /dev/null
zlayer start shop; zlayer restart shop/web
see field '[one["desired_replicas"] for one in j]' get services
zlayer maintenance on shop/web; see page /version -o /dev/null
zlayer maintenance off shop/web; see page /version
