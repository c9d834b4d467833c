write_shop v1; zlayer deploy shop.yaml
see field 'j["store"], j["may_fail"]' cluster status
zlayer node drain --yes; see page /.zlayer/health
see field '[(one["is_drained"], one["replicas"]) for one in j]' node ls
zlayer node undrain; zlayer restart shop/web; see page /version
zlayer restore --all
