write_shop v1
zlayer deploy --detach - <shop.yaml; zlayer rollout status shop
zlayer deploy - <shop.yaml
see field '[(one["name"], one["revision"], one["status"]) for one in j]' get deployments
zlayer down shop; see field j get deployments
