write_shop v1 'env: {MODE: live}'
sed -i 's/expose: public/&, host: shop.localhost/' shop.yaml
echo 'environments: {staging: {host: staging.localhost, services: {web: {env: {MODE: test}}}}}' >>shop.yaml
zlayer deploy shop.yaml
sed -i 's/web:v1/web:v2/' shop.yaml; zlayer deploy shop.yaml --env staging
see page /version -H Host:shop.localhost; see page /version -H Host:staging.localhost
see zlayer exec shop-staging/web -- sh -c 'echo $MODE'
