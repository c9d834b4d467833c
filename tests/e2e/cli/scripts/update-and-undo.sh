write_shop v1; zlayer validate shop.yaml; zlayer deploy shop.yaml
see exit_code zlayer plan shop.yaml
write_shop v2
see exit_code zlayer plan shop.yaml
zlayer deploy shop.yaml; see page /version
zlayer rollout undo shop; see page /version
see exit_code zlayer status
