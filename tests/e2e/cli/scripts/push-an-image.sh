push() { skopeo copy -q --src-tls-verify=false "docker://$WEB:$1" "oci:$1:latest"; zlayer push "./$1" shop-web; }
write_shop v1; sed -i "s|$WEB:v1|shop-web|" shop.yaml
push v1; zlayer deploy shop.yaml; see page /version
push v2; zlayer restart shop/web; see page /version
zlayer images prune; zlayer rollout undo shop; see page /version
